// One call of Records::Commit on one table:
//
//   read the head -> write the values and the directory -> append
//         ^                                                  |
//         +----------- another commit came first ------------+
//
// A small commit first tries the head that the log remembers, and checks that
// during the write. A commit deletes the chunks that it replaced, unless they
// are so few that they can wait for a sweep.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <vector>

#include "client/records/byte_rows.h"
#include "client/records/commit_log.h"
#include "paramo/records.h"

namespace paramo::records {

// Borrows its arguments. Threads: one.
class Transaction {
 public:
  Transaction(const ByteRows& rows, CommitLog& log,
              const RecordChanges& changes, uint64_t id)
      : rows_(rows), log_(log), changes_(changes), id_(id) {}

  // Returns false if an expectation fails. Errors: as Records::Commit.
  Result<bool> Run(const RecordVersions& expect);

 private:
  enum class Source { kFetched, kRemembered };

  bool IsWorthTrying(const Head& remembered,
                     const RecordVersions& expect) const;
  // Returns no writes if the values are written and may be committed in
  // `epoch`.
  std::vector<BytesToWrite> StageValues(uint64_t epoch);
  Result<bool> TryCommit(const Head& head, Source source);
  void DiscardValues();
  void CleanUp(const Head& previous, const Head& committed);

  const ByteRows& rows_;
  CommitLog& log_;
  const RecordChanges& changes_;
  const uint64_t id_;

  // The staged values, and the epochs in which they may be committed.
  Directory staged_;
  uint64_t first_epoch_ = 0;
  std::optional<uint64_t> last_epoch_;
};

bool Satisfies(const Directory& directory, const RecordVersions& expect);

}  // namespace paramo::records
