// Snapshots: consistent copies of tables and jobs in a directory or in S3.
// Link paramo::client_snapshot. See docs/operate/snapshots.md.
//
// A `url` is a directory path, file:///PATH or s3://BUCKET/PREFIX. A `name`
// matches [a-z0-9][a-z0-9._-]{0,127}. All functions block, may be called from
// any thread, and can fail with:
//
//   INVALID_ARGUMENT     a malformed name or URL
//   NOT_FOUND            no such snapshot, table, schedule or directory
//   DATA_LOSS            a damaged snapshot; the message names the file
//   FAILED_PRECONDITION  no credentials, no such bucket, or a newer format
//   PERMISSION_DENIED    the store denied access
//   UNAVAILABLE          the store or the coordinator does not respond
//   CANCELLED            the progress callback returned false
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <string>
#include <vector>

#include "paramo/cluster.h"

namespace paramo {
inline namespace sdk {

struct SnapshotProgress {
  // "queued", "cutting", "writing" and "committing" count rows.
  // "verifying", "loading", "indexing", "exporting" and "copying" count bytes
  // read. A restore is "waiting" while its other processes catch up.
  std::string phase;
  uint64_t done = 0;
  uint64_t total = 0;
  uint32_t attempt = 1;  // a failover restarts CreateSnapshot
  uint64_t bytes_written = 0;
  // While "queued", "cutting" or "waiting": for what. May be empty.
  std::string waiting_for = {};
};

// Runs on the calling thread. Returning false cancels the operation.
using ProgressCallback = std::function<bool(const SnapshotProgress&)>;

struct SnapshotInfo {
  struct TableEntry {
    TableSpec spec;
    uint64_t rows = 0;
    uint64_t bytes = 0;
  };
  std::string name;
  std::string error;  // ListSnapshots only: why the manifest is unreadable
  int64_t created_unix_ms = 0;
  std::string parent;      // the snapshot that it shares files with, if any
  std::string schedule;    // the schedule that created it, if any
  uint64_t rows = 0;       // of all tables
  uint64_t bytes = 0;      // of all files that it needs
  uint64_t new_bytes = 0;  // of the files that it added
  std::vector<TableEntry> tables;
  std::map<std::string, uint64_t> jobs;  // name -> the clock it resumes at
  std::vector<std::string> warnings;
  std::string cluster;  // the id of the cluster that took it, in hexadecimal
  // HOST/ADDRESS of its coordinator, which tells apart copies of a cluster.
  // Empty for snapshots of release 0.2.0.
  std::string coordinator;
  bool pinned = false;  // not set by RestoreSnapshot
};

struct CreateSnapshotOptions {
  // Empty means all, or all under the name prefix of the client's certificate.
  std::vector<std::string> tables = {};
  bool full = false;  // share no files with earlier snapshots
  ProgressCallback progress = {};
};

struct CreatedSnapshot {
  uint64_t rows = 0;
  uint64_t bytes_written = 0;
  double seconds = 0;
  double pause_seconds = 0;  // how long the cut delayed pushes
  uint32_t attempts = 0;
  std::vector<std::string> warnings;
};

// Takes a snapshot while pushes continue. The coordinator and the servers write
// to the store; this process does not access it.
// Errors: ALREADY_EXISTS; RESOURCE_EXHAUSTED if the store is full;
//         PERMISSION_DENIED if a table is outside the certificate's prefix, or
//         if a trainer's certificate has no prefix and `tables` is empty.
Result<CreatedSnapshot> CreateSnapshot(
    Cluster& cluster, const std::string& name, const std::string& url,
    const CreateSnapshotOptions& options = {});

// What a restore does with the cluster's unfinished jobs that the snapshot
// lacks. Their data positions count examples that the restored rows never saw.
enum class NewerJobs {
  // Fails if the restore replaces a table and includes the snapshot's jobs.
  // Otherwise the same as kKeep.
  kRefuse,
  kRemove,  // they start from the beginning when they are next run
  kKeep,    // with a warning
};

// How a restore loads its rows (docs/operate/snapshots.md).
struct LoadOptions {
  // Files that this process reads at once, 1 to 256. Each needs about 32 MiB.
  uint32_t threads = 8;
  // If not empty, the staging tables stay under this name until they are
  // published. A later restore with the same stage loads only what they lack,
  // also from a newer snapshot. It has the syntax of a snapshot's name, and at
  // most 48 characters.
  std::string stage = {};
  // `parts` processes, at most 256, make the same call with the same `stage`,
  // and each loads its `part`, counted from 0. Only part 0 publishes.
  uint32_t part = 0;
  uint32_t parts = 1;
  // Loads the rows even if the record of erased keys may be incomplete, which
  // otherwise is FAILED_PRECONDITION. The keys that it has are still left out.
  bool allow_erased_keys = false;
};

struct RestorePlan {
  struct Step {
    std::string kind;  // "table" or "job"
    std::string name;  // in the cluster
    // "create", "replace", "remove", or "stale" for what keeps its present
    // state although the restore takes other tables back in time.
    std::string action;
  };
  std::vector<Step> steps;
  std::vector<std::string> warnings;
  Status refusal;  // why RestoreSnapshot would fail now; OK if it would not
};

struct RestoreOptions {
  // Names in the snapshot. Empty means all.
  std::vector<std::string> tables = {};
  std::map<std::string, std::string> rename = {};  // old name -> new name
  std::string prefix = {};  // for the tables that `rename` does not list
  bool overwrite = false;   // replace existing tables and jobs
  // Jobs are restored only along with all tables under their original names.
  bool jobs = true;
  ProgressCallback progress = {};
  NewerJobs newer_jobs = NewerJobs::kRefuse;
  // If not empty, the restore ignores all other jobs, and `jobs` also applies
  // to a restore of only some tables.
  std::vector<std::string> only_jobs = {};
  LoadOptions load = {};
  bool publish = true;  // false leaves the rows in `load.stage`
  // Raises each table's expiry time and row limit, if it has them, so far that
  // the cluster deletes no restored row.
  bool keep_rows = false;
  // May add warnings or a refusal to the plan, before the rows are loaded and
  // again before they are published. SelectModels of paramo/model.h sets it.
  std::function<Status(RestorePlan&)> review = {};
};

// Says what RestoreSnapshot would do, and changes nothing. Reads only the
// manifest, so it does not detect damaged rows.
Result<RestorePlan> PlanRestore(Cluster& cluster, const std::string& name,
                                const std::string& url,
                                const RestoreOptions& options = {});

// Verifies the snapshot while this process loads it into staging tables, and
// then publishes all tables and jobs at once. Returns what was restored, under
// the new names. Handles of replaced tables fail with NOT_FOUND; reopen them.
// Errors: ALREADY_EXISTS       a name is taken and `overwrite` is not set
//         FAILED_PRECONDITION  a table to replace has another dim or shape, a
//                              job to replace or remove has live workers, or
//                              see NewerJobs
//         ABORTED              another process has taken over the stage
Result<SnapshotInfo> RestoreSnapshot(Cluster& cluster, const std::string& name,
                                     const std::string& url,
                                     const RestoreOptions& options = {});

// Returns the committed snapshots, oldest first.
Result<std::vector<SnapshotInfo>> ListSnapshots(const std::string& url);
Result<SnapshotInfo> DescribeSnapshot(const std::string& name,
                                      const std::string& url);
// Reads every file of the snapshot and checks its checksums.
Result<SnapshotInfo> VerifySnapshot(const std::string& name,
                                    const std::string& url,
                                    const ProgressCallback& progress = {});
// Keeps the files that other snapshots need. Returns the bytes freed.
// Errors: FAILED_PRECONDITION if it is pinned. It is also kept while another
//         file among the store's manifests is unreadable; the error names it.
Result<uint64_t> DeleteSnapshot(const std::string& name,
                                const std::string& url);
// A pinned snapshot is exempt from retention and cannot be deleted.
Status PinSnapshot(const std::string& name, const std::string& url);
Status UnpinSnapshot(const std::string& name, const std::string& url);

struct CopySnapshotOptions {
  std::string to = {};        // the URL of the destination store
  std::string new_name = {};  // empty keeps the name
  ProgressCallback progress = {};
};

// Copies a snapshot through this process and verifies it on the way. Files that
// the destination has are verified, and replaced only if damaged, so repeating
// the call resumes or repairs a copy. No schedule deletes the copy. Returns the
// bytes written.
// Errors: ALREADY_EXISTS if a different snapshot has the name.
Result<uint64_t> CopySnapshot(const std::string& name, const std::string& url,
                              const CopySnapshotOptions& options);

struct ExportOptions {
  std::string table = {};
  std::string file = {};   // ends in .safetensors or .npz
  std::string since = {};  // export only the changes since this snapshot
  ProgressCallback progress = {};
};

struct ExportedRows {
  uint64_t rows = 0;
  uint64_t deleted = 0;
  std::vector<std::string> warnings = {};  // why it may have erased keys
};

// Writes the values of one table of a snapshot to a file.
// Shapes: `keys` u64 [n] in no particular order and `values` f32 [n, dim]; with
//         `since` also `deleted` u64 [m]. A dense tensor is always written
//         whole, as `value`. A table with 16-bit storage has `values` of that
//         type, except that .npz holds bf16 values as f32.
Result<ExportedRows> ExportSnapshot(const std::string& name,
                                    const std::string& url,
                                    const ExportOptions& options);

// Its snapshots are named NAME-YYYYMMDD-HHMMSS, in UTC.
struct SnapshotSchedule {
  std::string name = {};
  std::string url = {};
  std::vector<std::string> tables = {};  // empty means all
  // From the end of one snapshot to the start of the next, at least 1.
  // 0 adapts the interval to the measured cost and failure rate.
  double interval_seconds = 0;
  // Adaptive only: the initial mean time between failures. 0 means one day.
  double mtbf_seconds = 0;
  uint32_t keep = 0;  // snapshots to retain; 0 means all
  // A table is written in full when its last full copy is older than this.
  // 0 means seven days.
  double rewrite_after_seconds = 0;
};

struct SnapshotScheduleStatus {
  SnapshotSchedule schedule;
  int64_t next_unix_ms = 0;
  double interval_seconds = 0;  // in effect
  double cost_seconds = 0;      // average duration of its snapshots
  double mtbf_seconds = 0;      // current estimate
  std::string last_snapshot;
  std::string last_error;  // empty if the last run succeeded
  std::vector<std::string> last_warnings;
  // The last snapshot that replaced a damaged or old full copy, and why.
  std::string last_rewrite;
};

// Creates or replaces a schedule. Its first snapshot starts immediately.
Status SetSnapshotSchedule(Cluster& cluster, const SnapshotSchedule& schedule);
Result<std::vector<SnapshotScheduleStatus>> ListSnapshotSchedules(
    Cluster& cluster);
// Keeps the schedule's snapshots.
Status DeleteSnapshotSchedule(Cluster& cluster, const std::string& name);

}  // namespace sdk
}  // namespace paramo
