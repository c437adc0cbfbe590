// How rows reach the disk: sort, write SST files of rows and one of states,
// wait until level 0 has room, take all of them in at once.
#include <algorithm>
#include <cstdio>
#include <future>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include <rocksdb/convenience.h>
#include <rocksdb/iterator.h>
#include <rocksdb/snapshot.h>
#include <rocksdb/sst_file_writer.h>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "common/base/check.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/mem/prefetch.h"
#include "server/store/huge_writes_internal.h"
#include "server/store/record.h"
#include "server/store/rocks_internal.h"
#include "server/store/row_store_internal.h"

namespace paramo {
namespace {

// What the sort moves about: 32 bytes, against hundreds for a record.
struct SortedRow {
  uint64_t table_shard;  // table << 32 | shard
  Key key;
  const char* record;  // null: the row is deleted
  size_t bytes;

  Lsn lsn() const {
    if (record == nullptr) return ~Lsn{0};
    return RecordLsn(absl::string_view(record, kRecordBytesMin));
  }
  bool SameRow(const SortedRow& other) const {
    return table_shard == other.table_shard && key == other.key;
  }
};

// Rows of the batch in the order of their RowKeys, one record for each row:
// the one with the highest lsn (invariant 2).
std::vector<SortedRow> SortRows(const FlushBatch& batch) {
  std::vector<SortedRow> rows;
  size_t count = 0;
  for (const ShardFlush& flush : batch) count += flush.rows.size();
  rows.reserve(count);
  for (const ShardFlush& flush : batch) {
    for (const RowRecord& row : flush.rows) {
      const absl::string_view record = flush.Record(row);
      rows.push_back(SortedRow{uint64_t{row.table} << 32 | flush.shard, row.key,
                               record.data(), record.size()});
    }
    for (const auto& [table, key] : flush.deleted) {
      rows.push_back({uint64_t{table} << 32 | flush.shard, key, nullptr, 0});
    }
  }
  std::sort(rows.begin(), rows.end(),
            [](const SortedRow& a, const SortedRow& b) {
              if (a.table_shard != b.table_shard) {
                return a.table_shard < b.table_shard;
              }
              if (a.key != b.key) return a.key < b.key;
              return a.lsn() > b.lsn();
            });
  rows.erase(std::unique(rows.begin(), rows.end(),
                         [](const SortedRow& a, const SortedRow& b) {
                           return a.SameRow(b);
                         }),
             rows.end());
  return rows;
}

// What goes to the disk at a time. The log's writes get larger the longer they
// wait, so small ones here leave most of the disk to it.
constexpr size_t kHurriedWriteBytes = kHugeWriteBytes;

// Writes one SST file; the file is durable, but part of nothing, when `fill`
// and Finish have succeeded.
template <typename Fill>
absl::Status WriteSst(const rocksdb::Options& options, const std::string& path,
                      const Fill& fill) {
  rocksdb::EnvOptions env(options);
  env.use_direct_writes = options.use_direct_io_for_flush_and_compaction;
  rocksdb::SstFileWriter writer(env, options);
  rocksdb::Status status = writer.Open(path);
  if (status.ok()) status = fill(writer);
  if (status.ok()) status = writer.Finish();
  return FromRocks(status, absl::StrCat("writing ", path));
}

absl::Status WriteRowsFile(rocksdb::Options options, const std::string& path,
                           absl::Span<const SortedRow> rows,
                           RowStore::Pace pace) {
  if (pace != RowStore::Pace::kPolite) {
    options.writable_file_max_buffer_size = kHurriedWriteBytes;
  }
  // The sort leaves records scattered over the arenas; asking for one this
  // early hides the misses behind the eight before it.
  constexpr size_t kAhead = 8;
  return WriteSst(options, path, [&](rocksdb::SstFileWriter& writer) {
    for (size_t i = 0; i < rows.size(); ++i) {
      if (i + kAhead < rows.size() && rows[i + kAhead].record != nullptr) {
        Prefetch(rows[i + kAhead].record, rows[i + kAhead].bytes);
      }
      const SortedRow& row = rows[i];
      PARAMO_CHECK(row.record == nullptr ||
                   RecordKey({row.record, row.bytes}) == row.key);
      const RowKey key =
          MakeRowKey(static_cast<TableId>(row.table_shard >> 32),
                     static_cast<ShardId>(row.table_shard), row.key);
      const rocksdb::Slice name(key.data(), key.size());
      auto status = row.record == nullptr
                        ? writer.Delete(name)
                        : writer.Put(name, {row.record, row.bytes});
      if (!status.ok()) return status;
    }
    return rocksdb::Status::OK();
  });
}

// A writer takes turns at making blocks and at waiting for the disk, so a large
// batch has two, each with a half of the keys. Not while more keeps coming:
// twice the files cost compaction more than that saves.
size_t RowsFileCount(size_t rows, uint64_t bytes, RowStore::Pace pace) {
  constexpr uint64_t kHalvedBytesMin = uint64_t{32} << 20;
  const bool halved =
      pace == RowStore::Pace::kAlone && bytes >= kHalvedBytesMin;
  return std::min<size_t>(rows, halved ? 2 : 1);
}

absl::Status WriteRowsFiles(const rocksdb::Options& options,
                            const std::vector<std::string>& paths,
                            absl::Span<const SortedRow> rows,
                            RowStore::Pace pace) {
  std::vector<std::future<absl::Status>> written;
  for (size_t i = 0; i < paths.size(); ++i) {
    const auto part = rows.first(rows.size() / (paths.size() - i));
    rows.remove_prefix(part.size());
    written.push_back(
        std::async(i == 0 ? std::launch::deferred
                          : std::launch::async | std::launch::deferred,
                   WriteRowsFile, options, paths[i], part, pace));
  }
  absl::Status status;
  for (auto& file : written) status.Update(file.get());
  return status;
}

absl::Status WriteStateFile(
    const rocksdb::Options& options, const std::string& path,
    const std::map<ShardId, absl::string_view>& states) {
  return WriteSst(options, path, [&](rocksdb::SstFileWriter& writer) {
    for (const auto& [shard, state] : states) {
      const StateKey key = MakeStateKey(shard);
      auto status =
          writer.Put(rocksdb::Slice(key.data(), key.size()), ToSlice(state));
      if (!status.ok()) return status;
    }
    return rocksdb::Status::OK();
  });
}

rocksdb::Slice AsSlice(const RowKey& key) {
  return rocksdb::Slice(key.data(), key.size());
}

}  // namespace

NewFiles::~NewFiles() {
  for (const std::string& path : rows) std::remove(path.c_str());
  for (const std::string& path : states) std::remove(path.c_str());
}

void CompactionBell::Wait(uint64_t seen, absl::Duration timeout) {
  const absl::Time deadline = absl::Now() + timeout;
  MutexLock lock(mu_);
  while (rings_ == seen && absl::Now() < deadline) {
    cv_.WaitFor(mu_, deadline - absl::Now());
  }
}

absl::Status RowStore::Ingest(const FlushBatch& batch, Pace pace) {
  MutexLock lock(impl_->ingest_mu);
  const std::vector<SortedRow> rows = SortRows(batch);
  std::map<ShardId, absl::string_view> states;
  for (const ShardFlush& flush : batch) {
    if (!flush.state.empty()) states[flush.shard] = flush.state;
  }
  if (rows.empty() && states.empty()) return absl::OkStatus();

  if (pace != Pace::kAlone) impl_->SlowDown();
  uint64_t bytes = 0;
  for (const SortedRow& row : rows) bytes += row.bytes;
  NewFiles files;
  files.rows.resize(RowsFileCount(rows.size(), bytes, pace));
  for (std::string& path : files.rows) path = impl_->NextFileName();
  PARAMO_RETURN_IF_ERROR(
      WriteRowsFiles(impl_->sst_options, files.rows, rows, pace));
  if (!states.empty()) {
    files.states = {impl_->NextFileName()};
    PARAMO_RETURN_IF_ERROR(
        WriteStateFile(impl_->sst_options, files.states[0], states));
  }
  PARAMO_RETURN_IF_ERROR(impl_->IngestFiles(files));

  impl_->rows_ingested.fetch_add(rows.size(), std::memory_order_relaxed);
  impl_->bytes_ingested.fetch_add(bytes, std::memory_order_relaxed);
  return absl::OkStatus();
}

absl::Status RowStore::DropTable(TableId table) {
  MutexLock lock(impl_->ingest_mu);
  // No table has the last id (the coordinator counts up from 1), so the next
  // one is always there as the end of the range.
  PARAMO_CHECK(table != UINT32_MAX);
  NewFiles files;
  return Annotate(
      impl_->DropRows({{MakeRowKey(table, 0, 0), MakeRowKey(table + 1, 0, 0)}},
                      files),
      absl::StrCat("dropping table ", table));
}

absl::Status RowStore::DropShard(ShardId shard,
                                 absl::Span<const TableId> tables) {
  MutexLock lock(impl_->ingest_mu);
  std::vector<RowRange> ranges;
  for (const TableId table : tables) {
    ranges.push_back(
        {MakeRowKey(table, shard, 0), MakeRowKey(table, shard + 1, 0)});
  }
  std::sort(ranges.begin(), ranges.end());
  NewFiles files;
  files.states = {impl_->NextFileName()};
  PARAMO_RETURN_IF_ERROR(WriteSst(
      impl_->sst_options, files.states[0], [&](rocksdb::SstFileWriter& writer) {
        const StateKey key = MakeStateKey(shard);
        return writer.Delete(rocksdb::Slice(key.data(), key.size()));
      }));
  return Annotate(impl_->DropRows(ranges, files),
                  absl::StrCat("dropping shard ", shard));
}

// Whole files go at once, which is most of a large table. What is left is
// deleted row by row: at some range tombstones the distribution's RocksDB ends
// the process (an assertion of 7.8, facebook/rocksdb#11040).
absl::Status RowStore::Impl::DropRows(const std::vector<RowRange>& ranges,
                                      NewFiles& files) {
  for (const auto& [first, end] : ranges) {
    const rocksdb::Slice begin_slice = AsSlice(first);
    const rocksdb::Slice end_slice = AsSlice(end);
    PARAMO_RETURN_IF_ERROR(FromRocks(
        rocksdb::DeleteFilesInRange(db, rows_cf, &begin_slice, &end_slice,
                                    /*include_end=*/false),
        "deleting files of rows"));
  }
  rocksdb::ReadOptions read;
  const std::unique_ptr<rocksdb::Iterator> rows(db->NewIterator(read, rows_cf));
  const auto is_before = [&](const RowKey& end) {
    return rows->Valid() && rows->key().compare(AsSlice(end)) < 0;
  };
  const bool is_empty =
      std::none_of(ranges.begin(), ranges.end(), [&](const RowRange& range) {
        rows->Seek(AsSlice(range.first));
        return is_before(range.second);
      });
  PARAMO_RETURN_IF_ERROR(FromRocks(rows->status(), "looking for rows"));
  if (is_empty) {
    return files.states.empty() ? absl::OkStatus() : IngestFiles(files);
  }
  files.rows = {NextFileName()};
  PARAMO_RETURN_IF_ERROR(
      WriteSst(sst_options, files.rows[0], [&](rocksdb::SstFileWriter& writer) {
        for (const auto& [first, end] : ranges) {
          for (rows->Seek(AsSlice(first)); is_before(end); rows->Next()) {
            auto status = writer.Delete(rows->key());
            if (!status.ok()) return status;
          }
        }
        return rows->status();
      }));
  return IngestFiles(files);
}

std::string RowStore::Impl::NextFileName() {
  return absl::StrCat(sst_dir, "/", next_file++, ".sst");
}

absl::Status RowStore::Impl::IngestFiles(const NewFiles& written) {
  PARAMO_RETURN_IF_ERROR(WaitForL0());
  // Whether this helps shows in the ingest: an error that needs no resuming, or
  // is being recovered from at this moment, makes Resume fail as well.
  if (resume) db->Resume().PermitUncheckedError();

  rocksdb::IngestExternalFileOptions how;
  how.move_files = true;
  // The file's sequence number goes to the MANIFEST alone; the default writes
  // it into the file as well, after the file was synced.
  how.write_global_seqno = false;
  std::vector<rocksdb::IngestExternalFileArg> files;
  for (const auto& [family, paths] : {std::pair(rows_cf, &written.rows),
                                      std::pair(state_cf, &written.states)}) {
    if (paths->empty()) continue;
    files.emplace_back();
    files.back().column_family = family;
    files.back().external_files = *paths;
    files.back().options = how;
  }
  // While there is a snapshot, files go to level 0 and no other is looked at.
  // Otherwise 7.8 ends the process at times: it asks the newest version which
  // levels have files, and looks at those of the one before, when a compaction
  // has just filled a level for the first time (DamagedLoneStoreTest met it).
  const rocksdb::ManagedSnapshot to_level_0(db);
  absl::Status status =
      FromRocks(db->IngestExternalFiles(files), "ingesting rows");
  if (status.ok()) {
    mark.Advance();  // the snapshot makes every ingest take a sequence number
    ingests.fetch_add(1, std::memory_order_relaxed);
  }
  resume = !status.ok();
  return status;
}

size_t RowStore::Impl::L0Files() const {
  static constexpr char kLevel0[] = "rocksdb.num-files-at-level0";
  size_t most = 0;
  for (auto* family : {rows_cf, state_cf}) {
    std::string text;
    uint64_t files = 0;
    PARAMO_CHECK(db->GetProperty(family, kLevel0, &text) &&
                 absl::SimpleAtoi(text, &files));
    most = std::max<size_t>(most, files);
  }
  return most;
}

// Many short waits, during which batches grow, instead of one of many seconds
// at the limit: pushes to a table above its budget wait as long.
void RowStore::Impl::SlowDown() {
  constexpr absl::Duration kPerFile = absl::Milliseconds(50);
  const uint64_t rings = bell->rings();
  const size_t files = L0Files();
  const size_t half = options.l0_files_max / 2;
  if (files > half) bell->Wait(rings, kPerFile * (files - half));
}

absl::Status RowStore::Impl::WaitForL0() {
  if (L0Files() < options.l0_files_max) return absl::OkStatus();
  l0_waits.fetch_add(1, std::memory_order_relaxed);
  const absl::Time deadline = absl::Now() + options.l0_wait_max;
  for (;;) {
    const uint64_t rings = bell->rings();
    const size_t files = L0Files();
    if (files < options.l0_files_max) return absl::OkStatus();
    const absl::Duration left = deadline - absl::Now();
    if (left <= absl::ZeroDuration()) {
      return absl::UnavailableError(absl::StrCat(
          "the row store has ", files, " level-0 files (limit ",
          options.l0_files_max, ") and compaction made no room within ",
          absl::FormatDuration(options.l0_wait_max),
          "; rows stay in memory and are tried again. If this goes on the "
          "disk is too slow or too full"));
    }
    bell->Wait(rings, left);
  }
}

}  // namespace paramo
