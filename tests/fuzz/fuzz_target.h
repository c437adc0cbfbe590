// Defines the entry point of a fuzz target:
//
//   PARAMO_FUZZ_TARGET(yaml, const uint8_t* data, size_t size) { ... }
//
// With libFuzzer, each target is a program. Otherwise several targets share a
// program, and replay_main.cc selects one by its name.
#pragma once

#include <cstddef>
#include <cstdint>

namespace paramo::fuzz {

using EntryPoint = int(const uint8_t* data, size_t size);
bool RegisterTarget(const char* name, EntryPoint* entry) noexcept;

}  // namespace paramo::fuzz

#ifdef PARAMO_LIBFUZZER
#define PARAMO_FUZZ_TARGET(name, ...) \
  extern "C" int LLVMFuzzerTestOneInput(__VA_ARGS__)
#else
#define PARAMO_FUZZ_TARGET(name, ...)                   \
  static int Fuzz_##name(__VA_ARGS__);                  \
  static const bool kRegistered_##name =                \
      paramo::fuzz::RegisterTarget(#name, Fuzz_##name); \
  static int Fuzz_##name(__VA_ARGS__)
#endif
