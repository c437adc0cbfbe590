#include "server/service/startup/stored_meta.h"

#include "common/base/log.h"
#include "common/base/status.h"
#include "server/service/startup/startup_damage.h"
#include "server/store/disk/replace_database.h"

namespace paramo {
namespace {

absl::StatusOr<std::unique_ptr<MetaStore>> OpenExistingMeta(
    const std::string& data_dir) {
  PARAMO_RETURN_IF_ERROR(CheckDatabaseExists(data_dir, "meta"));
  return MetaStore::Open(data_dir, /*create=*/false);
}

absl::Status ReplaceMeta(const std::string& data_dir,
                         const absl::Status& cause) {
  PARAMO_ASSIGN_OR_RETURN(const std::string dir,
                          PrepareNewDatabase(data_dir, "meta"));
  {
    PARAMO_ASSIGN_OR_RETURN(const auto meta, MetaStore::Open(dir));
    PARAMO_RETURN_IF_ERROR(StartupDamage::Note(
        *meta, StartupDamage::Kind::kRows,
        {StartupDamage::AllShards(0), std::string(cause.message())}));
  }
  PARAMO_ASSIGN_OR_RETURN(const std::string aside,
                          ReplaceDatabase(data_dir, "meta"));
  if (!aside.empty()) {
    LogError("DATA_LOSS: the metadata cannot be used and is kept in %s", aside);
  }
  return absl::OkStatus();
}

}  // namespace

absl::StatusOr<std::unique_ptr<MetaStore>> OpenStoredMeta(
    const std::string& data_dir, bool create) {
  if (create) return MetaStore::Open(data_dir);
  auto opened = OpenExistingMeta(data_dir);
  if (!absl::IsDataLoss(opened.status())) return opened;
  PARAMO_RETURN_IF_ERROR(ReplaceMeta(data_dir, opened.status()));
  return OpenExistingMeta(data_dir);
}

}  // namespace paramo
