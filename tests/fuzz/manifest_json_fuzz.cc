// The input is a model's manifest, the text of NAME.layout, the record "run",
// "runs" or "checkpoints", or a save with its note on non-finite tensors.
#include <string>

#include "client/model/finite_check.h"
#include "client/model/manifest.h"
#include "client/model/manifest_writer.h"
#include "client/model/names.h"
#include "client/model/old_model.h"
#include "tests/fuzz/fuzz_input.h"

namespace paramo::model {
namespace {

// What `show` prints is itself a manifest, with valid table names.
void CheckParsed(const absl::StatusOr<Manifest>& manifest, ModelInfo info) {
  if (!manifest.ok()) {
    PARAMO_CHECK(absl::IsDataLoss(manifest.status()) ||
                 absl::IsFailedPrecondition(manifest.status()));
    return;
  }
  const std::string written = FormatManifest(*manifest);
  const auto reread = ParseManifest(written);
  PARAMO_CHECK(reread.ok() && FormatManifest(*reread) == written);
  info.entries = manifest->entries;
  const Relocation relocation = {manifest->origin, "old.shop"};
  for (ModelEntry& entry : info.entries) {
    if (entry.table.empty()) continue;
    entry.table = TableName(relocation.Resolve(entry.table));
    if (entry.table.size() % 2 == 0) entry.spec.emplace();
  }
  if (!info.entries.empty()) {
    const std::string renamed =
        WithRenamedTables(*manifest, {{"shop.rows.items", "shop.items--2"}});
    PARAMO_CHECK(ParseManifest(renamed).ok());
  }
  const auto again = ParseManifest(DescribeAsJson(*manifest, info));
  PARAMO_CHECK(again.ok() && again->entries.size() == info.entries.size());
}

void CheckInput(const std::string& text) {
  PARAMO_CHECK(IsTableName(TableName(text)));
  ModelInfo info;
  ParseRun(text, info);
  ModelInfo marked;
  ParseRun(WithoutMoments(text), marked);
  PARAMO_CHECK(marked.step == info.step && marked.phase == info.phase);
  ParseRun(ContinuedRun(text, info, 7), marked);
  PARAMO_CHECK(marked.run == info.run);
  // What `show` prints has the list of runs in the record's format.
  info.runs = ParseRuns(text);
  PARAMO_CHECK(ParseRuns(DescribeAsJson({}, info)).size() == info.runs.size());
  PARAMO_CHECK(!ParseSaveClock(ContinuedRun(text, info, 7), info));
  // The record of a resumed model is one that a later resume accepts.
  const std::string undone =
      WithUndoneCheckpoints(text, text.substr(text.size() / 2), 7);
  PARAMO_CHECK(
      ParseCheckpointStores(WithUndoneCheckpoints(undone, undone, 7), "shop")
          .urls == ParseCheckpointStores(undone, "shop").urls);
  PARAMO_CHECK(HasUnsavedLoad(WithoutMoments(text)) == HasUnsavedLoad(text));
  const auto metrics = ParseRunMetrics(text);
  PARAMO_CHECK(ParseRunMetrics(FormatRun(RunPhase::kFinished, "", metrics)) ==
               metrics);
  // Nothing before an archive's end record changes what its comment says.
  const std::string end = std::string("PK\5\6") + std::string(18, '\0') + text;
  PARAMO_CHECK(ParseNonFiniteTensors(text + end).has_nan ==
               ParseNonFiniteTensors(end).has_nan);
  PARAMO_CHECK(ParseNonFiniteTensors(text).has_nan.size() <= text.size());
  TableSpecs tables;
  tables["old.shop.rows.items"].spec.dim = 4;
  tables["old.shop.0.0"].spec.shape = {2, 3};
  CheckParsed(ParseManifest(text), info);
  CheckParsed(ParseLayout(text, "old.shop", tables), info);
}

}  // namespace
}  // namespace paramo::model

PARAMO_FUZZ_TARGET(manifest_json, const uint8_t* data, size_t size) {
  paramo::model::CheckInput(
      std::string(paramo::fuzz::Input(data, size).Rest()));
  return 0;
}
