#include "common/store/pages/page.h"

#include <cstring>

#include "common/store/runs/record.h"

namespace paramo {

absl::string_view PageBuilder::Finish() {
  ends_.push_back(static_cast<uint32_t>(ends_.size()));
  bytes_.append(reinterpret_cast<const char*>(ends_.data()),
                ends_.size() * sizeof(uint32_t));
  return bytes_;
}

void PageBuilder::Clear() {
  bytes_.clear();
  ends_.clear();
}

absl::StatusOr<PageView> PageView::Parse(absl::string_view bytes) {
  const auto malformed = [] {
    return absl::DataLossError("a page of rows is malformed");
  };
  uint32_t count = 0;
  if (bytes.size() < sizeof(count)) return malformed();
  std::memcpy(&count, bytes.end() - sizeof(count), sizeof(count));
  const uint64_t trailer = (uint64_t{count} + 1) * sizeof(uint32_t);
  if (count == 0 || trailer > bytes.size()) return malformed();

  const size_t record_bytes = bytes.size() - trailer;
  PageView page;
  page.records_ = bytes.data();
  page.ends_ = bytes.data() + record_bytes;
  page.size_ = count;
  size_t begin = 0;
  Key previous = 0;
  for (size_t i = 0; i < count; ++i) {
    const size_t end = page.EndOf(i);
    if (end > record_bytes ||
        (end != begin + kTombstoneBytes && end < begin + kRecordBytesMin)) {
      return malformed();
    }
    const Key key = RecordKey(bytes.substr(begin));
    if (i > 0 && key <= previous) return malformed();
    previous = key;
    begin = end;
  }
  if (begin != record_bytes) return malformed();
  return page;
}

absl::string_view PageView::operator[](size_t index) const {
  const uint32_t begin = index == 0 ? 0 : EndOf(index - 1);
  return {records_ + begin, EndOf(index) - begin};
}

size_t PageView::LowerBound(Key key) const {
  size_t low = 0;
  size_t high = size_;
  while (low < high) {
    const size_t middle = (low + high) / 2;
    if (RecordKey((*this)[middle]) < key) {
      low = middle + 1;
    } else {
      high = middle;
    }
  }
  return low;
}

std::optional<absl::string_view> PageView::Find(Key key) const {
  const size_t index = LowerBound(key);
  if (index == size_ || RecordKey((*this)[index]) != key) return std::nullopt;
  return (*this)[index];
}

uint32_t PageView::EndOf(size_t index) const {
  uint32_t end = 0;
  std::memcpy(&end, ends_ + index * sizeof(end), sizeof(end));
  return end;
}

}  // namespace paramo
