// Writes and reads the fields of binary records.
// Values are stored as they lie in memory, and a list follows its length.
#pragma once

#include <cstdint>
#include <cstring>
#include <string>

#include "absl/strings/string_view.h"

namespace paramo::record_bytes {

template <typename T>
void Put(const T& value, std::string& out) {
  out.append(reinterpret_cast<const char*>(&value), sizeof(value));
}

template <typename List>
void PutList(const List& items, std::string& out) {
  Put<uint64_t>(items.size(), out);
  for (const auto& item : items) Put(item, out);
}

template <typename T>
bool Take(absl::string_view& in, T& value) {
  if (in.size() < sizeof(value)) return false;
  std::memcpy(&value, in.data(), sizeof(value));
  in.remove_prefix(sizeof(value));
  return true;
}

template <typename List>
bool TakeList(absl::string_view& in, List& items) {
  uint64_t size = 0;
  if (!Take(in, size) || size > in.size() / sizeof(items[0])) return false;
  items.resize(size);
  for (auto& item : items) Take(in, item);
  return true;
}

}  // namespace paramo::record_bytes
