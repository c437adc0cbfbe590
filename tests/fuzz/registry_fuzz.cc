// The input is a registry file of versions, the JSON inside one, or a record
// that a version copies from its model.
#include <string>

#include "common/versions/registry_file.h"
#include "tests/fuzz/fuzz_input.h"

namespace paramo::versions {
namespace {

// No change makes a readable registry unreadable.
void CheckFile(const std::string& bytes) {
  auto file = DecodeRegistryFile(bytes);
  if (!file.ok()) {
    PARAMO_CHECK(absl::IsDataLoss(file.status()) ||
                 absl::IsFailedPrecondition(file.status()));
    return;
  }
  if (file->is_page) return;  // a page is only read
  AliasMove move;
  move.alias = "production";
  file->list.Promote("latest", move).IgnoreError();
  file->list.Expire();
  file->list.RollBack(move).IgnoreError();
  PARAMO_CHECK(DecodeRegistryFile(EncodeRegistryFile(*file)).ok());
}

void CheckRecords(const std::string& bytes) {
  const DayList list = ParseDayList(bytes);
  const DayList again = ParseDayList(FormatDayList(list));
  PARAMO_CHECK(again.days == list.days && again.generation == list.generation);
  PARAMO_CHECK(again.earlier == list.earlier);
  const std::string facts = EncodeGateFacts(DecodeGateFacts(bytes));
  PARAMO_CHECK(EncodeGateFacts(DecodeGateFacts(facts)) == facts);
}

}  // namespace
}  // namespace paramo::versions

PARAMO_FUZZ_TARGET(registry, const uint8_t* data, size_t size) {
  const std::string input(paramo::fuzz::Input(data, size).Rest());
  paramo::versions::CheckFile(input);
  paramo::versions::CheckFile(paramo::versions::SealRegistryJson(input));
  paramo::versions::CheckRecords(input);
  return 0;
}
