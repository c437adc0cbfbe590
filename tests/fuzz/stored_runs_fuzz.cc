// The input is read both as a page of rows and as a list of runs. Oracles: an
// accepted input encodes to the same bytes again, and a page finds exactly the
// keys that it has.
#include "common/base/check.h"
#include "server/store/pages/page.h"
#include "server/store/runs/record.h"
#include "server/store/runs/run.h"

namespace paramo {
namespace {

void CheckPage(absl::string_view bytes) {
  const absl::StatusOr<PageView> page = PageView::Parse(bytes);
  PARAMO_CHECK(page.ok() || absl::IsDataLoss(page.status()));
  if (!page.ok()) return;
  PageBuilder builder;
  for (size_t i = 0; i < page->size(); ++i) {
    const absl::string_view record = (*page)[i];
    PARAMO_CHECK(IsTombstone(record) || record.size() >= kRecordBytesMin);
    const Key key = RecordKey(record);
    PARAMO_CHECK(page->Find(key) == record);
    PARAMO_CHECK(key == ~Key{0} || page->LowerBound(key + 1) == i + 1);
    builder.Add(record);
  }
  PARAMO_CHECK(builder.Finish() == bytes);
}

void CheckRunSet(absl::string_view bytes) {
  const absl::StatusOr<RunSet> set = DecodeRunSet(bytes);
  PARAMO_CHECK(set.ok() || absl::IsDataLoss(set.status()));
  if (!set.ok()) return;
  for (const Run& run : set->runs) {
    PARAMO_CHECK(run.extent.first_page + run.extent.pages >
                 run.extent.first_page);
  }
  PARAMO_CHECK(EncodeRunSet(*set) == bytes);
}

}  // namespace
}  // namespace paramo

extern "C" int LLVMFuzzerTestOneInput(const uint8_t* data, size_t size) {
  const absl::string_view bytes(reinterpret_cast<const char*>(data), size);
  paramo::CheckPage(bytes);
  paramo::CheckRunSet(bytes);
  return 0;
}
