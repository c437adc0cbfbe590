#include "common/rocks/high_water_mark.h"

#include <fcntl.h>
#include <rocksdb/db.h>
#include <rocksdb/write_batch.h>

#include <cerrno>
#include <cstddef>
#include <cstring>
#include <fstream>
#include <map>
#include <memory>
#include <optional>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "common/rocks/opened_db.h"

namespace paramo {
namespace {

// The content of the file, little-endian.
struct Mark {
  uint64_t sequence = 0;
  uint64_t digest = 0;
  uint64_t checksum = 0;
  // A mark that a release up to 0.6.0 wrote lacks these.
  uint64_t identity = 0;  // 0 if unknown
  uint64_t whole_checksum = 0;
};

uint64_t ChecksumOf(const Mark& mark) {
  return HashBytes64(&mark, offsetof(Mark, checksum));
}

uint64_t WholeChecksumOf(const Mark& mark) {
  return HashBytes64(&mark, offsetof(Mark, whole_checksum));
}

// RocksDB gives each new database a random identity. Returns its hash, or 0.
uint64_t ReadIdentity(const std::string& dir) {
  std::string identity;
  std::ifstream(dir + "/IDENTITY") >> identity;
  return identity.empty() ? 0 : HashBytes64(identity.data(), identity.size());
}

std::optional<Mark> ReadMark(const std::string& path) {
  const Descriptor file(open(path.c_str(), O_RDONLY | O_CLOEXEC));
  if (!file.valid()) return std::nullopt;
  Mark mark;
  if (read(file.get(), &mark, sizeof(mark)) >=
          ssize_t{offsetof(Mark, identity)} &&
      mark.checksum == ChecksumOf(mark)) {
    if (mark.whole_checksum != WholeChecksumOf(mark)) mark.identity = 0;
    return mark;
  }
  LogWarning("%s is damaged; the database is not checked for lost writes",
             path);
  return std::nullopt;
}

uint64_t HashEntry(const rocksdb::Slice& key, const rocksdb::Slice& value) {
  return Mix64(Mix64(HashBytes64(key.data(), key.size())) +
               HashBytes64(value.data(), value.size()));
}

rocksdb::Status ComputeDigest(rocksdb::DB& db, uint64_t& digest) {
  const std::unique_ptr<rocksdb::Iterator> entries(
      db.NewIterator(rocksdb::ReadOptions()));
  digest = 0;
  for (entries->SeekToFirst(); entries->Valid(); entries->Next()) {
    digest += HashEntry(entries->key(), entries->value());
  }
  return entries->status();
}

// Collects what each key of a batch adds to the digest once it is written.
struct BatchHashes final : rocksdb::WriteBatch::Handler {
  void Put(const rocksdb::Slice& key, const rocksdb::Slice& value) override {
    by_key[key.ToString()] = HashEntry(key, value);
  }
  void Delete(const rocksdb::Slice& key) override {
    by_key[key.ToString()] = 0;
  }

  std::map<std::string, uint64_t> by_key;
};

}  // namespace

rocksdb::Status HighWaterMark::Verify(
    const std::string& dir, const rocksdb::DBOptions& options,
    const std::vector<rocksdb::ColumnFamilyDescriptor>& families) const {
  const std::optional<Mark> mark = ReadMark(path_);
  if (!mark.has_value()) return rocksdb::Status::OK();
  rocksdb::DBOptions existing = options;
  existing.create_if_missing = false;
  std::vector<rocksdb::ColumnFamilyHandle*> handles;
  OpenedDb<rocksdb::DB, ROCKSDB_MAJOR> opened;
  const rocksdb::Status status = rocksdb::DB::OpenForReadOnly(
      existing, dir, families, &handles, &opened.db);
  if (!status.ok()) return status.IsCorruption() ? status : rocksdb::Status();
  const std::unique_ptr<rocksdb::DB> db = opened.Take();
  for (auto* handle : handles) db->DestroyColumnFamilyHandle(handle);

  const uint64_t sequence = db->GetLatestSequenceNumber();
  uint64_t digest = 0;
  PARAMO_RETURN_IF_ERROR(ComputeDigest(*db, digest));
  // A database that replaces a damaged one counts from 0 again, so a copy of
  // the earlier database may seem to be ahead of the mark.
  const uint64_t identity = ReadIdentity(dir);
  if (sequence > mark->sequence && identity != 0 && mark->identity != 0 &&
      identity != mark->identity) {
    return rocksdb::Status::Corruption(absl::StrCat(
        "the database is an older copy: ", path_, " is of its replacement"));
  }
  if (sequence > mark->sequence ||
      (sequence == mark->sequence && digest == mark->digest)) {
    return rocksdb::Status::OK();
  }
  return rocksdb::Status::Corruption(absl::StrCat(
      "the database is an older copy or has lost writes: it is at sequence "
      "number ",
      sequence, ", and lacks what ", path_, " recorded at ", mark->sequence));
}

rocksdb::Status HighWaterMark::Attach(rocksdb::DB& db) {
  PARAMO_RETURN_IF_ERROR(ComputeDigest(db, digest_));
  file_ = Descriptor(open(path_.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC, 0644));
  if (!file_.valid()) {
    return rocksdb::Status::IOError(path_, std::strerror(errno));
  }
  db_ = &db;
  identity_ = ReadIdentity(db.GetName());
  Advance();
  // A mark left by a deleted database must not come back after a power loss.
  if (fdatasync(file_.get()) == 0) return rocksdb::Status::OK();
  return rocksdb::Status::IOError(path_, std::strerror(errno));
}

rocksdb::Status HighWaterMark::Write(rocksdb::WriteBatch& batch) {
  BatchHashes hashes;
  PARAMO_RETURN_IF_ERROR(batch.Iterate(&hashes));
  uint64_t digest = digest_;
  for (const auto& [key, hash] : hashes.by_key) {
    rocksdb::PinnableSlice old;
    rocksdb::Status found =
        db_->Get(rocksdb::ReadOptions(), db_->DefaultColumnFamily(), key, &old);
    if (!found.ok() && !found.IsNotFound()) return found;
    digest += hash - (found.ok() ? HashEntry(key, old) : 0);
  }
  rocksdb::WriteOptions synced;
  synced.sync = true;
  PARAMO_RETURN_IF_ERROR(db_->Write(synced, &batch));
  digest_ = digest;
  // A sync that overlaps the failure of an ext4 volume can report success and
  // lose its data. The next write fails.
  const int error = WriteMark();
  if (error == 0 || error == ENOSPC || error == EDQUOT) {
    return rocksdb::Status::OK();
  }
  return rocksdb::Status::IOError(path_, std::strerror(error));
}

void HighWaterMark::Advance() {
  if (const int error = WriteMark(); error != 0) {
    LogWarning("%s", ToString(ErrnoStatus(error, "writing " + path_)));
  }
}

int HighWaterMark::WriteMark() {
  Mark mark = {.sequence = db_->GetLatestSequenceNumber(), .digest = digest_};
  mark.checksum = ChecksumOf(mark);
  mark.identity = identity_;
  mark.whole_checksum = WholeChecksumOf(mark);
  return pwrite(file_.get(), &mark, sizeof(mark), 0) < 0 ? errno : 0;
}

}  // namespace paramo
