// The members and generations of one collective group. A pure state machine;
// see docs/internals/collectives.md.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/base/random.h"
#include "paramo/v1/rendezvous.pb.h"

namespace paramo {

// Invariant: a generation forms only when every member of the previous one
// waits for it, has left, or has lost its lease.
class Roster {
 public:
  Roster(v1::GroupSpec spec, uint64_t seed);

  const v1::GroupSpec& spec() const { return spec_; }
  const v1::Generation& generation() const { return generation_; }
  bool empty() const { return members_.empty(); }

  // Removes the members whose leases have expired.
  void Expire(absl::Duration now);

  // Takes over a generation that an earlier coordinator formed.
  void Adopt(const v1::Generation& generation, absl::Duration now);

  // Whether Poll needs the text of the request's signature, which it lacks.
  bool NeedsSignature(const v1::PollGroupRequest& request) const;

  // Handles a validated request. Errors: see rendezvous.proto.
  absl::Status Poll(const v1::PollGroupRequest& request, absl::Duration now,
                    v1::PollGroupReply& response);

  // The step at which a member is pausing for `snapshot`, if one is.
  std::optional<uint64_t> PausedAt(uint64_t snapshot) const;

 private:
  struct Member {
    v1::GroupPeer peer;
    absl::Duration last_heard;
    std::optional<uint32_t> rank = std::nullopt;  // in generation_
    bool waiting = false;
    uint32_t order = 0;
    uint64_t step = 0;
    uint64_t paused_for = 0;
    bool has_signature = false;  // which is then signature_

    bool ranked() const { return rank.has_value(); }
    std::string Name() const;
  };

  std::vector<Member>::iterator Find(uint64_t id);
  absl::Status MatchSignature(const v1::PollGroupRequest& request);
  void End(const std::string& cause);
  void Advance();
  std::string Obstacle() const;
  void Form();

  const v1::GroupSpec spec_;
  BitGen tokens_;
  // These bind joiners while a member has_signature.
  uint64_t signature_hash_ = 0;
  std::string signature_;
  v1::Generation generation_;    // number 0 until the first one forms
  std::string ended_;            // why generation_ has ended, or empty
  std::vector<Member> members_;  // by rank, then joiners by arrival
};

}  // namespace paramo
