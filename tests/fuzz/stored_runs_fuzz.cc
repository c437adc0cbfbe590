// The input is read as a page of rows, as a list of runs and as each part of an
// SST file. Oracles: an accepted page or list encodes to the same bytes again,
// a page finds exactly the keys that it has, and results lie within the input.
#include "common/base/check.h"
#include "common/store/pages/page.h"
#include "common/store/pages/sst_format.h"
#include "common/store/runs/record.h"
#include "common/store/runs/run.h"
#include "tests/fuzz/fuzz_target.h"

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

void CheckSstParts(absl::string_view bytes) {
  constexpr uint64_t kFile = 1;
  PARAMO_CHECK(!sst::ParseFooter(bytes) || bytes.size() == sst::kFooterBytes);
  const auto index = sst::ParseIndex(bytes, kFile);
  PARAMO_CHECK(!index || index->size() <= 128 * bytes.size());
  for (const auto& part :
       {sst::VerifyBlock(bytes), sst::FindPage(bytes, kFile, /*page=*/1)}) {
    PARAMO_CHECK(!part ||
                 (part->begin() >= bytes.begin() && part->end() < bytes.end()));
  }
}

}  // namespace
}  // namespace paramo

PARAMO_FUZZ_TARGET(stored_runs, const uint8_t* data, size_t size) {
  const absl::string_view bytes(reinterpret_cast<const char*>(data), size);
  paramo::CheckPage(bytes);
  paramo::CheckRunSet(bytes);
  paramo::CheckSstParts(bytes);
  return 0;
}
