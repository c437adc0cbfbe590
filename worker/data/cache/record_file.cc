#include "worker/data/cache/record_file.h"

#include <cstring>
#include <span>

#include "common/base/check.h"
#include "common/base/status.h"

namespace paramo {
namespace {

// A length above kLongRecord counts units, to which its record is padded.
constexpr uint32_t kLongRecord = 1 << 15;
constexpr uint32_t kLongRecordUnit = 4096;

// A window of the data order has 256 runs, so this many reads use each of the
// runs about 128 times, and the window stays resident.
constexpr uint64_t kReadsPerRelease = 1 << 15;

uint32_t RecordBytes(uint32_t length) {
  return length <= kLongRecord ? length
                               : (length - kLongRecord) * kLongRecordUnit;
}

}  // namespace

absl::Status RecordFile::Append(absl::string_view record) {
  size_t length = record.size();
  std::string padded;
  if (length > kLongRecord) {
    length = kLongRecord + (length - 1) / kLongRecordUnit + 1;
    if (length > UINT16_MAX) {
      return absl::ResourceExhaustedError(
          "an example takes 128 MiB or more; shorten its lists");
    }
    padded = std::string(record);
    padded.resize(RecordBytes(length));
    record = padded;
  }
  const size_t place = size_ % kGroupRecords;
  if (size_ / kGroupRecords > index_.size() / sizeof(Group)) {
    PARAMO_RETURN_IF_ERROR(index_.Append(&last_group_, sizeof(Group)));
    last_group_.offset = data_.size();
  }
  PARAMO_RETURN_IF_ERROR(data_.Append(record.data(), record.size()));
  last_group_.lengths[place] = length;
  ++size_;
  return absl::OkStatus();
}

absl::Status RecordFile::Find(std::span<const uint64_t> numbers,
                              Records& out) const {
  if (reads_.fetch_add(numbers.size()) % kReadsPerRelease + numbers.size() >=
      kReadsPerRelease) {
    index_.ReleaseIdlePages();
    data_.ReleaseIdlePages();
  }
  PARAMO_ASSIGN_OR_RETURN(const auto extents, Locate(numbers));
  out.starts.clear();
  out.copies.clear();
  // Takes each run of consecutive records at once.
  for (size_t i = 0, end = 1; i < numbers.size(); ++end) {
    if (end < numbers.size() && numbers[end] == numbers[end - 1] + 1) continue;
    const uint64_t offset = extents[i].offset;
    const size_t bytes =
        extents[end - 1].offset + extents[end - 1].bytes - offset;
    const char* run = data_.TryView(offset, bytes);
    if (run == nullptr) {
      std::string& copy = out.copies.emplace_back(bytes, '\0');
      PARAMO_RETURN_IF_ERROR(data_.Read(offset, bytes, copy.data()));
      run = copy.data();
    }
    for (; i < end; ++i)
      out.starts.push_back(run + (extents[i].offset - offset));
  }
  return absl::OkStatus();
}

absl::StatusOr<std::vector<RecordFile::Extent>> RecordFile::Locate(
    std::span<const uint64_t> numbers) const {
  constexpr size_t kAhead = 8;
  const auto group_at = [&](size_t i) {
    PARAMO_CHECK(numbers[i] < size_);
    return numbers[i] / kGroupRecords * sizeof(Group);
  };
  std::vector<Extent> extents(numbers.size());
  Group group;
  for (size_t i = 0; i < numbers.size(); ++i) {
    if (i + kAhead < numbers.size()) {
      __builtin_prefetch(index_.TryView(group_at(i + kAhead), 0));
    }
    const uint64_t at = group_at(i);
    if (at == index_.size()) {
      group = last_group_;
    } else if (const char* view = index_.TryView(at, sizeof(group))) {
      std::memcpy(&group, view, sizeof(group));
    } else {
      PARAMO_RETURN_IF_ERROR(index_.Read(at, sizeof(group), &group));
    }
    const uint32_t place = numbers[i] % kGroupRecords;
    uint32_t before = 0;  // 27 records of 128 MiB fit
    for (uint32_t r = 0; r < kGroupRecords; ++r) {
      before +=
          RecordBytes(group.lengths[r]) * (r < place);  // without a branch
    }
    extents[i] = {group.offset + before, RecordBytes(group.lengths[place])};
  }
  return extents;
}

}  // namespace paramo
