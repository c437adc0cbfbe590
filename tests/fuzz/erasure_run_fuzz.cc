// The input is a run of erased keys. An accepted run must encode to itself.
#include <algorithm>

#include "common/snapshot/erasures/run.h"
#include "tests/fuzz/fuzz_input.h"

PARAMO_FUZZ_TARGET(erasure_run, const uint8_t* data, size_t size) {
  namespace erasure = paramo::erasure;
  const std::string bytes = paramo::fuzz::Input(data, size).Rest();
  const auto read = [&](uint64_t offset, std::span<char> out) {
    PARAMO_CHECK(offset + out.size() <= bytes.size());
    std::ranges::copy_n(bytes.data() + offset, std::ssize(out), out.begin());
    return absl::OkStatus();
  };
  erasure::RunName::Parse(bytes);
  const auto header = erasure::ReadRunHeader(read, bytes.size());
  if (!header.ok()) return 0;
  erasure::Run run = {*header, {}};
  const auto add = [&](std::span<const erasure::Entry> entries) {
    run.entries.append_range(entries);
    return absl::OkStatus();
  };
  if (erasure::ReadRunEntries(read, *header, add).ok()) {
    PARAMO_CHECK(erasure::EncodeRun(run) == bytes);
  }
  return 0;
}
