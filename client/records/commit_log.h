// The sequence of commits of a record store (docs/formats/records.md).
//
// Invariants:
// 1. Commit n + 1 is written only by a client that has read commit n, and only
//    if its row is absent.
// 2. The rows of an epoch are deleted only after its marker exists. Until then
//    each of them is the one true commit of its number.
// 3. A marker is never deleted, and lists the ids of its epoch's commits.
#pragma once

#include <cstdint>
#include <memory>

#include "client/records/byte_rows.h"
#include "client/records/format.h"
#include "common/base/mutex.h"

namespace paramo::records {

// The store as of one commit.
struct Head {
  uint32_t table = 0;  // id
  CommitRow commit;
  Directory directory;
};

// Remembers the last head, which shortens the search for the next one.
// Threads: any.
class CommitLog {
 public:
  // Returns a commit that was the newest at some time during the call. The
  // cache and the callers share it.
  Result<std::shared_ptr<const Head>> FetchHead(const ByteRows& rows);

  // Returns the last head that this object has seen in the table, or null.
  std::shared_ptr<const Head> LastHead(const ByteRows& rows);

  // Tries to make `next` the successor of the commit that it was derived from.
  // Returns false if another commit took its number.
  Result<bool> TryAppend(const ByteRows& rows,
                         std::shared_ptr<const Head> next);

 private:
  void Remember(std::shared_ptr<const Head> head);

  Mutex mu_;
  std::shared_ptr<const Head> last_ ABSL_GUARDED_BY(mu_);
};

// Returns whether `commit`, whose row has been written, took its number.
Result<bool> HasWon(const ByteRows& rows, const CommitRow& commit);

// Returns whether the row of `commit` exists and that of its successor does
// not. That is only a hint that it is the head; TryAppend decides.
Result<bool> SeemsNewest(const ByteRows& rows, const CommitRow& commit);

// Returns the successor of `previous` with the given id and directory.
CommitRow NextCommit(const CommitRow& previous, uint64_t id,
                     const Extent& directory);

}  // namespace paramo::records
