#include "server/store/meta_store.h"

#include <rocksdb/iterator.h>
#include <rocksdb/write_batch.h>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "common/base/mutex.h"
#include "common/base/status.h"
#include "common/rocks/synced_db.h"
#include "common/store/rocks_internal.h"
#include "server/store/disk/marks.h"

namespace paramo {
namespace {

constexpr size_t kCacheBytes = size_t{1} << 20;

constexpr char kFormatKey[] = "format";
constexpr char kFormat[] = "paramo-meta-1";

rocksdb::WriteOptions Synced() {
  rocksdb::WriteOptions write;
  write.sync = true;
  return write;
}

// A new one is marked as ours; nobody else's has the mark.
absl::Status CheckOurs(rocksdb::DB& db, const std::string& dir, bool create) {
  std::string format;
  const auto found = db.Get(rocksdb::ReadOptions(), kFormatKey, &format);
  if (found.ok() && format == kFormat) return absl::OkStatus();
  if (!found.ok() && !found.IsNotFound()) return FromRocks(found, dir);
  std::unique_ptr<rocksdb::Iterator> entries(
      db.NewIterator(rocksdb::ReadOptions()));
  entries->SeekToFirst();
  if (create && !entries->Valid()) {
    PARAMO_RETURN_IF_ERROR(FromRocks(entries->status(), dir));
    return FromRocks(db.Put(Synced(), kFormatKey, kFormat), dir);
  }
  return absl::FailedPreconditionError(absl::StrCat(
      dir,
      " is a RocksDB database, but not a metadata store of this version; "
      "check the data directory, or start with an empty one"));
}

}  // namespace

struct MetaStore::Impl {
  Impl(const std::string& dir, const std::string& mark,
       const rocksdb::Options& options)
      : db(dir, mark, options) {}

  absl::Status Write(absl::string_view what, rocksdb::WriteBatch& batch) {
    MutexLock lock(mu);
    return FromRocks(db.Write(batch), what);
  }

  // Calls `read`, which returns a rocksdb::Status, with the database.
  absl::Status Read(const auto& read) {
    MutexLock lock(mu);
    return FromRocks(
        db.db() != nullptr
            ? read(*db.db())
            : rocksdb::Status::NoSpace("not reopened since the disk was full"),
        "reading metadata");
  }

  Mutex mu;  // serialises the use of `db` once the store is open
  SyncedDb db;
};

absl::StatusOr<std::unique_ptr<MetaStore>> MetaStore::Open(
    const std::string& data_dir, bool create) {
  const std::string dir = absl::StrCat(data_dir, "/meta");
  rocksdb::Options options = BaseRocksOptions({.cache_bytes = kCacheBytes});
  options.create_if_missing = create;
  options.write_buffer_size = size_t{1} << 20;
  PARAMO_ASSIGN_OR_RETURN(const auto mark, PrepareMark(data_dir, "meta"));
  auto impl = std::make_unique<Impl>(dir, mark, options);
  PARAMO_RETURN_IF_ERROR(OpenRocks(dir, [&] {
    const std::vector<rocksdb::ColumnFamilyDescriptor> families = {
        {rocksdb::kDefaultColumnFamilyName, options}};
    PARAMO_RETURN_IF_ERROR(CheckOptionsFile(dir, options, families));
    return impl->db.Open();
  }));
  PARAMO_RETURN_IF_ERROR(CheckOurs(*impl->db.db(), dir, create));
  PARAMO_RETURN_IF_ERROR(FromRocks(impl->db.Attach(), dir));
  return std::unique_ptr<MetaStore>(new MetaStore(std::move(impl)));
}

MetaStore::MetaStore(std::unique_ptr<Impl> impl) : impl_(std::move(impl)) {}

MetaStore::~MetaStore() = default;

absl::StatusOr<std::optional<std::string>> MetaStore::Get(
    absl::string_view key) const {
  std::optional<std::string> value(std::in_place);
  PARAMO_RETURN_IF_ERROR(impl_->Read([&](rocksdb::DB& db) {
    const auto status = db.Get(rocksdb::ReadOptions(), ToSlice(key), &*value);
    if (!status.IsNotFound()) return status;
    value.reset();
    return rocksdb::Status::OK();
  }));
  return value;
}

absl::Status MetaStore::Put(absl::string_view key, absl::string_view value) {
  rocksdb::WriteBatch batch;
  batch.Put(ToSlice(key), ToSlice(value)).PermitUncheckedError();
  return impl_->Write("writing metadata", batch);
}

absl::Status MetaStore::PutAll(
    const std::map<std::string, std::string>& entries) {
  rocksdb::WriteBatch batch;
  for (const auto& [key, value] : entries) {
    batch.Put(ToSlice(key), ToSlice(value)).PermitUncheckedError();
  }
  return impl_->Write("writing metadata", batch);
}

absl::Status MetaStore::Delete(absl::string_view key) {
  rocksdb::WriteBatch batch;
  batch.Delete(ToSlice(key)).PermitUncheckedError();
  return impl_->Write("deleting metadata", batch);
}

absl::Status MetaStore::Scan(absl::string_view prefix,
                             const Visit& visit) const {
  // Copies the entries, so that `visit` may use the store.
  std::map<std::string, std::string> found;
  PARAMO_RETURN_IF_ERROR(impl_->Read([&](rocksdb::DB& db) {
    const std::unique_ptr<rocksdb::Iterator> entries(
        db.NewIterator(rocksdb::ReadOptions()));
    for (entries->Seek(ToSlice(prefix)); entries->Valid(); entries->Next()) {
      if (!absl::StartsWith(ToView(entries->key()), prefix)) break;
      found.emplace(entries->key().ToString(), entries->value().ToString());
    }
    return entries->status();
  }));
  for (const auto& [key, value] : found) {
    PARAMO_RETURN_IF_ERROR(visit(key, value));
  }
  return absl::OkStatus();
}

}  // namespace paramo
