// Answers a lookup from this replica's rows, and from one replica of each other
// shard, at the same version.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <vector>

#include "server/serving/requests.h"

namespace paramo::v1 {
class LookupReply;
class LookupRequest;
}  // namespace paramo::v1

namespace paramo::serving {

enum class LookupKind {
  // A few rows in memory, or an invalid request. Waiting for a turn would cost
  // about as much as the lookup itself.
  kShort,
  kLong,  // in memory
  kOnDisk,
};

struct LookupWork {
  LookupKind kind = LookupKind::kShort;
  WorkQueue::Size size = {};  // unless it is short
};

LookupWork ClassifyLookup(const LoadedVersion& version,
                          const v1::LookupRequest& request);

class ForwardedLookup;

// Call ReadStep until it returns false, and then Forward. An error ends the
// lookup; see serving.proto. Threads: one at a time.
class SteppedLookup {
 public:
  // The arguments must outlive the lookup.
  SteppedLookup(RequestScope& scope, const v1::LookupRequest& request,
                v1::LookupReply& reply);
  ~SteppedLookup();

  // Reads about as many rows as a short lookup has, and returns whether more
  // remain. It blocks only for rows on disk.
  absl::StatusOr<bool> ReadStep();
  bool needs_other_shards() const { return !forwarded_.empty(); }
  // Waits for the rows of other shards, if there are any.
  absl::Status Forward();

 private:
  absl::Status ReadKeys(size_t count);

  RequestScope& scope_;
  const v1::LookupRequest& request_;
  v1::LookupReply& reply_;

  std::vector<const LayeredTable*> tables_;  // one per part of the request
  int part_ = 0;
  size_t next_key_ = 0;                                             // of part_
  std::map<uint32_t, std::unique_ptr<ForwardedLookup>> forwarded_;  // by shard
};

// Does all steps. Unless the lookup is short, it first waits for a turn.
absl::Status AnswerLookup(RequestScope& scope, const v1::LookupRequest& request,
                          v1::LookupReply& reply);

// Succeeds once a replica of each other shard has loaded the request's version.
absl::Status LoadOnOtherShards(const RequestScope& scope);

}  // namespace paramo::serving
