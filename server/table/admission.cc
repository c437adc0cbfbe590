#include "server/table/admission.h"

namespace paramo {
namespace {

// The free bit of RowHeader::tag: the record is of the other kind than its
// count suggests.
constexpr uint32_t kOtherKind = 1;

}  // namespace

bool AppendToSnapshot(const RowFormat& format, absl::string_view record,
                      uint32_t admit_after, std::string& out) {
  if (admit_after <= 1 && IsPendingRecord(record)) return false;
  RowHeader header = CopyHeader(record);
  header.count = ReportedCount(record, admit_after);
  const size_t start = out.size();
  format.AppendWide(record, out);
  std::memcpy(&out[start], &header, sizeof(header));
  return true;
}

void AppendToCheckpoint(const RowFormat& format, absl::string_view record,
                        uint32_t admit_after, std::string& out) {
  const size_t start = out.size();
  format.AppendStored(record, out);
  RowHeader header = CopyHeader(record);
  if (IsPendingRecord(record) != IsPendingCount(header.count, admit_after)) {
    header.tag |= kOtherKind;
    std::memcpy(&out[start], &header, sizeof(header));
  }
}

absl::string_view FromCheckpoint(absl::string_view sent, uint32_t admit_after,
                                 std::string& scratch) {
  RowHeader header = CopyHeader(sent);
  bool pending = IsPendingCount(header.count, admit_after);
  if ((header.tag & kOtherKind) != 0) {
    pending = !pending;
    header.tag &= ~kOtherKind;
    scratch.assign(sent.data(), sent.size());
    std::memcpy(scratch.data(), &header, sizeof(header));
    sent = scratch;
  }
  return pending ? sent.substr(0, sizeof(header)) : sent;
}

}  // namespace paramo
