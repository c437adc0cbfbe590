// A connection to a Paramo cluster: its tables, and requests over several.
//
//   auto cluster = paramo::Cluster::Connect();          // $PARAMO_ADDRESS
//   auto table = (*cluster)->CreateTable({.name = "ads", .dim = 64});
//   table->Push(keys, gradients);
//   table->Pull(keys, rows);
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "paramo/future.h"
#include "paramo/options.h"
#include "paramo/spec.h"
#include "paramo/status.h"
#include "paramo/table.h"
#include "paramo/tensor.h"

namespace paramo {
inline namespace sdk {

struct JobSpec;

struct ConnectOptions {
  // host:port of the coordinator, and of more seeds if there are any,
  // separated by commas. Empty: $PARAMO_ADDRESS.
  std::string addresses = {};
  // How long Connect waits for a cluster that serves every shard.
  std::chrono::milliseconds timeout{10'000};
  // Deadline of every call that names none; 10 minutes at most.
  std::chrono::milliseconds deadline{30'000};
  // Threads that send and receive the calls of 4 MiB or more, up to 64. With 0,
  // their number follows this process's share of the cores.
  int threads = 0;
  // Big requests and answers of servers on this machine, of this user, go
  // through shared memory. PARAMO_SHM=off in the environment turns it off too.
  bool shm = true;
  // Has this process's malloc keep up to 512 MiB that are free, which answers
  // of megabytes need again at once, instead of giving them back to the kernel
  // (glibc: mallopt). Large pulls that do not go through shared memory are a
  // tenth faster.
  bool keep_memory = true;
  // Gets a line when a call has waited for more than 5 s, saying for what, and
  // when a push has failed and its result was never read.
  // Called from any thread; must not call back. Empty: stderr.
  std::function<void(const std::string& line)> log = {};
  // The directory with ca.crt, tls.crt and tls.key (docs/operate/security.md).
  // Unset: $PARAMO_TLS_DIR. Empty: no TLS.
  std::optional<std::string> tls_dir = std::nullopt;
  // How long the Cluster's destructor waits for pending pushes; 0 = not at all.
  std::chrono::milliseconds close_timeout{5'000};
  // Set it if the borrowed arrays of a push always live until its callback has
  // run. Otherwise the destructor cancels such a push instead of reading them.
  bool callbacks_keep_arrays = false;
};

// Counters since Connect. Bytes are of messages, without gRPC's framing.
struct ClusterStats {
  uint64_t pushes = 0;  // calls
  uint64_t pulls = 0;   // calls; a PushPull counts as both
  uint64_t requests = 0;
  uint64_t retries = 0;  // sections sent again
  uint64_t bytes_sent = 0;
  uint64_t bytes_received = 0;
  uint64_t shm_bytes = 0;  // of both, what went through shared memory
  uint64_t shm_full = 0;   // requests that found no room there
  // Of pulls that the job's sync policy made wait for other workers, summed
  // over calls; of a call the longest, over its servers.
  std::chrono::microseconds parked{0};
  uint64_t calls = 0;  // pushes and pulls, with a PushPull counted once
  // Without retries. A section has the tables of a call on one shard.
  uint64_t push_sections = 0;
  uint64_t pull_sections = 0;
  uint64_t keys_routed = 0;  // that were deduplicated and assigned to shards
  // Pushes that failed or were cancelled, and whose future was dropped unread.
  uint64_t unread_push_failures = 0;
};

// One table's part of Cluster::Announce.
struct AnnouncedKeys {
  Table table;
  std::span<const uint64_t> keys;  // [n] u64, any order
};

// One table's part of the result of Cluster::CreateTables.
struct CreatedTable {
  Table table;
  // This call made the table. It may be false after a retry that made it.
  bool created = false;
};

// Owns the connections and threads. The destructor waits for pending pushes, up
// to ConnectOptions::close_timeout, and fails all other calls with CANCELLED.
// Later calls of its tables and jobs fail with FAILED_PRECONDITION. So does
// every call, including Connect, in a process that was forked after a Connect.
//
// Threads: all methods from any.
class Cluster {
 public:
  // Errors: INVALID_ARGUMENT  no address, or one that is not host:port;
  //                           an invalid TLS directory
  //         PERMISSION_DENIED the role of the certificate
  //         UNAVAILABLE       nobody answered within `timeout`, or some shard
  //                           has no server yet
  static Result<std::unique_ptr<Cluster>> Connect(ConnectOptions options = {});

  ~Cluster();
  Cluster(const Cluster&) = delete;
  Cluster& operator=(const Cluster&) = delete;

  // ---- Tables ---------------------------------------------------------------

  // Creates the table, or opens one that has an equal spec.
  // Errors: INVALID_ARGUMENT    the spec, with the field and its range
  //         ALREADY_EXISTS      same name, other spec; the message shows the
  //                             difference
  //         RESOURCE_EXHAUSTED  too many tables
  //         FAILED_PRECONDITION the coordinator or a server runs a release
  //                             that lacks an option of the spec
  Result<Table> CreateTable(const TableSpec& spec);
  // Errors: NOT_FOUND
  Result<Table> OpenTable(const std::string& name);

  // The same for dense tensors: `spec.shape` is needed; `spec.dim` 0 means
  // kTensorDimDefault, or the whole tensor if that is smaller.
  Result<Tensor> CreateTensor(TableSpec spec);
  // Errors: NOT_FOUND; INVALID_ARGUMENT when the table is not a tensor
  Result<Tensor> OpenTensor(const std::string& name);

  // As CreateTable and CreateTensor for each spec, in one request and one
  // change of the cluster's state. The results are in the order of `specs`.
  //
  // Effects: if a spec is refused, the error names its table and no table is
  //          created.
  // Errors:  also INVALID_ARGUMENT when a name occurs twice
  Result<std::vector<CreatedTable>> CreateTables(
      std::span<const TableSpec> specs);
  Result<std::vector<Tensor>> CreateTensors(std::vector<TableSpec> specs);

  // Changes the rule, its parameters and what acts on gradients. Open handles
  // follow.
  // Errors: NOT_FOUND; INVALID_ARGUMENT a value out of range, or nothing to
  //         change; FAILED_PRECONDITION the rule has other slots
  Result<TableInfo> AlterTable(const std::string& name,
                               const TableChanges& changes);
  // Removes the table and its rows. Not undone by anything.
  Status DropTable(const std::string& name);
  // The same in one change of the cluster's state. It ignores names that
  // ListTables does not show.
  Status DropTables(const std::vector<std::string>& names);
  Result<std::vector<TableInfo>> ListTables();
  // Returns one warning for each recovery that may have lost pushes to some of
  // `tables`, and that no operator has acknowledged. Sends no request.
  std::vector<std::string> DescribeLosses(
      const std::vector<std::string>& tables) const;

  // ---- Several tables at once -----------------------------------------------

  // One request per server for all parts together. Errors, effects and the
  // life of spans: as Table's methods of the same name. Two parts that push
  // to one table are two updates.
  Status Pull(std::span<const PullPart> parts, const PullOptions& options = {});
  Result<PushAck> Push(std::span<const PushPart> parts,
                       const PushOptions& options = {});
  Result<PushAck> PushPull(std::span<const PushPart> pushes,
                           std::span<const PullPart> pulls,
                           const PushOptions& options = {});
  Result<RowsByPart> PullRows(std::span<const RowsPart> parts,
                              const PullOptions& options = {});
  Future<Result<RowsByPart>> PullRowsAsync(std::span<const RowsPart> parts,
                                           const PullOptions& options = {});
  Future<Status> PullAsync(std::span<const PullPart> parts,
                           const PullOptions& options = {});
  Future<Result<PushAck>> PushAsync(std::span<const PushPart> parts,
                                    const PushOptions& options = {});
  Future<Result<PushAck>> PushPullAsync(std::span<const PushPart> pushes,
                                        std::span<const PullPart> pulls,
                                        const PushOptions& options = {});

  // Tells all replicas that these keys will be used soon, so that they load the
  // evicted rows meanwhile. Call it once for each coming batch. The rows stay
  // in memory for `keep` further calls, or 30 s at most, within half of
  // the table's memory. Never waits for a server, and copies the keys.
  //
  // Effects: none on any result. Errors are ignored; they only cost time.
  // Cost:    almost none for tables without evicted rows.
  void Announce(std::span<const AnnouncedKeys> parts, uint32_t keep = 8);
  // Whether a server has lately reported that an announced table has evicted
  // rows. If not, reading further ahead to announce keys has no use.
  bool AnnouncingHelps() const;

  // Whether the tables of some prefix exceed its quota of stored bytes, as far
  // as this client knows. Sends no request.
  bool HasFullQuota() const;
  // Finds out whether a full quota would refuse new keys of sparse `parts`. A
  // push is not atomic across shards, so call it before one that must change
  // all of them or none. It copies the keys.
  //
  // Errors: RESOURCE_EXHAUSTED  with the quota and the table; others as Pull
  // Cost:   one pull of the parts whose quota is full, and no request
  // otherwise.
  Future<Status> CheckQuotasAsync(std::span<const PushPart> parts);

  // Decides whether a training step may begin to push `parts`, so that a lack
  // of room stops a trainer between two steps. Push an admitted step with
  // PushOptions::is_admitted, and do not push a refused one. It copies the
  // keys.
  //
  // Errors: RESOURCE_EXHAUSTED  a full quota would refuse a key, or an earlier
  //                             step has exceeded a server's memory limit
  // Cost:   that of CheckQuotasAsync.
  Future<Status> AdmitStepAsync(std::span<const PushPart> parts);
  // Returns false if AdmitStepAsync would admit any step. Sends no request.
  bool MayRefuseStep() const;

  // Waits until everything sent before has been answered or has failed. A
  // failed push is no error here; see ClusterStats::unread_push_failures.
  // Errors: DEADLINE_EXCEEDED
  Status Flush(std::chrono::milliseconds deadline = std::chrono::seconds(30));

  // ---- Jobs -----------------------------------------------------------------

  // Creates a job, or opens one of the same name and spec that is not over;
  // `true` when it was created. To take part: Job::Join (job.h).
  // Errors: ALREADY_EXISTS  same name and another spec, or the job is stopped
  //                         and still has live workers
  Result<bool> CreateJob(const JobSpec& spec);

  // Lets calls outlast their deadline, by up to `timeout`, while no coordinator
  // responds. 0, the default, also ends the waits in progress. A waiting call
  // polls `interrupted` on its own thread, and fails if that returns true.
  void AwaitCoordinator(std::chrono::milliseconds timeout,
                        std::function<bool()> interrupted = {});

  // ---- About ----------------------------------------------------------------

  uint64_t id() const;
  uint32_t shard_count() const;
  // The prefix that the client's certificate requires of names, or "".
  std::string name_prefix() const;
  ClusterStats stats() const;

  // For Paramo's own tools: the machinery behind this handle.
  client::Core& core() { return *core_; }

 private:
  explicit Cluster(std::shared_ptr<client::Core> core);

  std::shared_ptr<client::Core> core_;  // shared with tables, jobs and futures
};

}  // namespace sdk
}  // namespace paramo
