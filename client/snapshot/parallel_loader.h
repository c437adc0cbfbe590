// Loads one process's share of a snapshot into staging tables.
#pragma once

#include <memory>
#include <vector>

#include "client/snapshot/chunk_pool.h"
#include "client/snapshot/erased_rows.h"
#include "client/snapshot/load_plan.h"

namespace paramo::client {

class Session;

// Each thread reads one chunk at a time. It holds 8 MiB of the file, and two
// batches of 4 MiB with their requests.
//
// The arguments of the constructor outlive the loader. Threads: one.
class ParallelLoader {
 public:
  // `manifest`, `tables` and `erased` have the plan's tables, in the same
  // order.
  ParallelLoader(Cluster& cluster, BlobStore& store,
                 const v1::Manifest& manifest, const v1::LoadPlan& plan,
                 const std::vector<Table>& tables,
                 const std::vector<ErasedKeySet>& erased,
                 const RestoreOptions& options, absl::Time now);

  // Leaves out the first `rounds`, which an earlier process has loaded.
  void Skip(size_t rounds);

  // Checks the sizes of this process's chunks, as the phase "verifying".
  // Errors: those of CheckChunkSize; CANCELLED by the progress callback.
  absl::Status Verify();

  // Returns once the servers have acknowledged this process's share of the
  // round. It checks each block before it sends the block's records. A null
  // `session` stands for the connection's own.
  // Errors: those of ReadChunk and Table::Assign; CANCELLED as above.
  absl::Status Load(size_t round, const std::shared_ptr<Session>& session);

 private:
  absl::Status LoadChunk(const TableChunk& one,
                         const std::shared_ptr<Session>& session);
  uint64_t BytesBefore(size_t round) const;

  Cluster& cluster_;
  BlobStore& store_;
  const v1::Manifest& manifest_;
  const v1::LoadPlan& plan_;
  const std::vector<Table>& tables_;
  const std::vector<ErasedKeySet>& erased_;
  std::vector<LoadRound> rounds_;
  const uint32_t now_seconds_;
  ChunkPool pool_;
};

}  // namespace paramo::client
