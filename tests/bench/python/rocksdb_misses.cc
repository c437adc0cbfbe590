// What a miss costs in plain RocksDB, for evicted_bench.py. Each miss reads a
// row with MultiGet and writes it back in a WriteBatch, without a log. The rows
// that Paramo would have in memory cost nothing here, as behind a perfect
// cache.
//
//   rocksdb_misses DIRECTORY ROWS ROW_BYTES RESIDENT_SHARE MISSES cached|direct
//
// Prints the processor time of a miss in microseconds, compactions included.
#include <cmath>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <ctime>
#include <memory>
#include <string>
#include <vector>

#include <rocksdb/cache.h>
#include <rocksdb/db.h>
#include <rocksdb/filter_policy.h>
#include <rocksdb/table.h>
#include <rocksdb/write_batch.h>

#include "absl/strings/numbers.h"
#include "common/base/random.h"
#include "common/rocks/opened_db.h"
#include "common/store/big_endian.h"

namespace paramo {
namespace {

constexpr size_t kMissesTogether = 200;  // as in one shard's fetch

struct Settings {
  std::string directory;
  uint64_t rows = 0;
  uint64_t row_bytes = 0;
  double resident_share = 0;
  uint64_t misses = 0;
  bool direct = false;
};

void Check(const rocksdb::Status& status) {
  if (status.ok()) return;
  std::fprintf(stderr, "RocksDB: %s\n", status.ToString().c_str());
  std::_Exit(1);
}

std::string KeyOf(uint64_t row) {
  std::string key(sizeof(row), '\0');
  StoreBigEndian(row, key.data());
  return key;
}

std::unique_ptr<rocksdb::DB> Open(const Settings& settings) {
  rocksdb::BlockBasedTableOptions table;
  table.filter_policy.reset(rocksdb::NewBloomFilterPolicy(10));
  table.checksum = rocksdb::kXXH3;
  table.no_block_cache = true;
  rocksdb::Options options;
  options.table_factory.reset(rocksdb::NewBlockBasedTableFactory(table));
  options.create_if_missing = true;
  options.compression = rocksdb::kNoCompression;
  options.level_compaction_dynamic_level_bytes = true;
  options.use_direct_reads = settings.direct;
  options.use_direct_io_for_flush_and_compaction = settings.direct;
  options.compaction_readahead_size = size_t{2} << 20;
  OpenedDb<rocksdb::DB, ROCKSDB_MAJOR> opened;
  Check(rocksdb::DB::Open(options, settings.directory, &opened.db));
  return opened.Take();
}

void Write(rocksdb::DB& db, rocksdb::WriteBatch& batch) {
  rocksdb::WriteOptions unlogged;
  unlogged.disableWAL = true;
  Check(db.Write(unlogged, &batch));
  batch.Clear();
}

// In key order, which needs no compaction.
void Fill(rocksdb::DB& db, const Settings& settings) {
  const std::string row(settings.row_bytes, 'r');
  rocksdb::WriteBatch batch;
  for (uint64_t i = 0; i < settings.rows; ++i) {
    Check(batch.Put(KeyOf(i), row));
    if (batch.Count() == 1000 || i + 1 == settings.rows) Write(db, batch);
  }
  Check(db.Flush({}));
}

// The ranks follow Zipf's law beyond the resident ones, and a hash places them.
void Train(rocksdb::DB& db, const Settings& settings) {
  BitGen random(/*seed=*/1);
  std::vector<std::string> keys(kMissesTogether);
  std::vector<rocksdb::Slice> slices(kMissesTogether);
  std::vector<rocksdb::Status> statuses(kMissesTogether);
  rocksdb::WriteBatch batch;
  for (uint64_t done = 0; done < settings.misses; done += kMissesTogether) {
    for (size_t i = 0; i < kMissesTogether; ++i) {
      const auto rank = static_cast<uint64_t>(
          static_cast<double>(settings.rows) *
          std::pow(settings.resident_share, random.Uniform()));
      slices[i] = keys[i] = KeyOf(Mix64(rank) % settings.rows);
    }
    std::vector<rocksdb::PinnableSlice> rows(kMissesTogether);
    db.MultiGet({}, db.DefaultColumnFamily(), kMissesTogether, slices.data(),
                rows.data(), statuses.data());
    for (size_t i = 0; i < kMissesTogether; ++i) {
      Check(statuses[i]);
      Check(batch.Put(slices[i], rows[i]));
    }
    Write(db, batch);
  }
}

int Run(const std::vector<std::string>& args) {
  Settings settings;
  if (args.size() != 6 || !absl::SimpleAtoi(args[1], &settings.rows) ||
      !absl::SimpleAtoi(args[2], &settings.row_bytes) ||
      !absl::SimpleAtod(args[3], &settings.resident_share) ||
      !absl::SimpleAtoi(args[4], &settings.misses) || settings.rows == 0) {
    std::fputs(
        "usage: rocksdb_misses DIRECTORY ROWS ROW_BYTES RESIDENT_SHARE MISSES "
        "cached|direct\n",
        stderr);
    return 2;
  }
  settings.directory = args[0];
  settings.direct = args[5] == "direct";
  const std::unique_ptr<rocksdb::DB> db = Open(settings);
  Fill(*db, settings);
  const std::clock_t began = std::clock();
  Train(*db, settings);
  const double seconds =
      static_cast<double>(std::clock() - began) / CLOCKS_PER_SEC;
  std::printf("%.2f\n", 1e6 * seconds / static_cast<double>(settings.misses));
  return 0;
}

}  // namespace
}  // namespace paramo

int main(int argc, char** argv) { return paramo::Run({argv + 1, argv + argc}); }
