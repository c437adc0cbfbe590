// What a server does to its disk, as subjects: the log, its recovery, the rows
// written behind and fetched back. Each run does a fixed amount.
#pragma once

#include <cstddef>
#include <memory>
#include <string>

#include "absl/status/statusor.h"
#include "common/base/ids.h"
#include "tests/bench/plan.h"

namespace paramo::bench {

class Lab;

struct LogSpec {
  std::string directory;
  size_t record_bytes = 65536;
  size_t bytes = 256 << 20;  // of one run
};

// Appends records, sealed before, until they are written, or synced. The mean
// bytes of what the log wrote at once are left in `batch_bytes`.
enum class Level { kWritten, kSynced };
Subject LogAppend(const LogSpec& spec, Level level,
                  std::shared_ptr<size_t> batch_bytes);

// Opens the log that the last run of LogAppend left, reading and checking all
// of it. Floor: the same files read.
Subject LogRecover(const LogSpec& spec);
Subject ReadFloor(const LogSpec& spec);

constexpr size_t kStoredRowBytes = 32 + 2 * 64 * 4;  // 64 floats and adagrad's
// One of those rows.
std::string MakeStoredRow(Key key, Lsn lsn);

// ---- store_behind.cc ----

// A server of its own has every row of a table changed and is then left alone:
// from when it begins to store them until it has all. `rule`: of the table.
absl::StatusOr<Subject> WriteBehindCase(Lab& lab, const std::string& rule,
                                        size_t rows,
                                        absl::Duration flush_interval);

// ---- store_fetch.cc ----

// Rows that were evicted and are asked for again: 128 at a time, out of `rows`
// in the store. Floor: as many bytes read at random places of a file.
struct FetchBack {
  Subject stored;
  Subject floor;
};
absl::StatusOr<FetchBack> FetchBackCases(const std::string& directory,
                                         size_t rows);

}  // namespace paramo::bench
