// The members and generations of one collective group. A pure state machine;
// see docs/internals/collectives.md.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/base/random.h"
#include "paramo/v1/rendezvous.pb.h"

namespace paramo {

// The last generation of a group that has no rank any more.
struct GroupEnding {
  v1::Generation generation;
  bool left = false;  // the last rank left; otherwise its lease expired
  absl::Duration time;
  // When a member of an earlier generation first asked for the group.
  std::optional<absl::Duration> asked_at = std::nullopt;
};

// Invariant: a generation forms only when every member of the previous one
// waits for it, has left, or has lost its lease.
class Roster {
 public:
  Roster(v1::GroupSpec spec, uint64_t seed);

  const v1::GroupSpec& spec() const { return spec_; }
  const v1::Generation& generation() const { return generation_; }
  absl::Duration lease() const { return absl::Milliseconds(spec_.lease_ms()); }
  bool empty() const { return members_.empty(); }

  // Removes the members whose leases have expired. Returns the ending if no
  // rank remains; the members that wait then start another incarnation.
  std::optional<GroupEnding> Expire(absl::Duration now);

  // As in Groups. A group that trains without servers, and of which a member is
  // heard, must still be able to remove the others.
  void ExcuseSilence(absl::Duration now, absl::Duration until);

  // Takes over a generation that an earlier coordinator formed, or whose leases
  // have all expired. Every rank gets a fresh lease.
  void Adopt(const v1::Generation& generation, absl::Duration now);

  // Whether Poll needs the text of the request's signature, which it lacks.
  bool NeedsSignature(const v1::PollGroupRequest& request) const;

  // Handles a validated request. Errors: see rendezvous.proto.
  absl::Status Poll(const v1::PollGroupRequest& request, absl::Duration now,
                    v1::PollGroupReply& response);

  // Answers a request whose spec, signature or release differs from the
  // group's, as `difference` says. A joiner is refused only once a member has
  // polled after it, because the members may be dead processes that the joiner
  // replaces.
  absl::Status Refuse(const v1::PollGroupRequest& request,
                      const std::string& difference,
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
    bool resumes = false;
    bool needs_state = false;  // it waits for a group and cannot take over
    bool had_state = false;    // it has been part of a generation

    bool ranked() const { return rank.has_value(); }
    std::string Name() const;
  };

  std::vector<Member>::iterator Find(uint64_t id);
  std::optional<std::string> MatchSignature(
      const v1::PollGroupRequest& request);
  void Renew(Member& member, const v1::PollGroupRequest& request,
             absl::Duration now);
  void End(const std::string& cause);
  void Advance(absl::Duration now);
  std::string Obstacle(absl::Duration now) const;
  void Form();

  v1::GroupSpec spec_;  // a stated lease may replace a default one
  BitGen tokens_;
  // These bind joiners while a member has_signature.
  uint64_t signature_hash_ = 0;
  std::string signature_;
  v1::Generation generation_;    // number 0 until the first one forms
  std::string ended_;            // why generation_ has ended, or empty
  std::vector<Member> members_;  // by rank, then joiners by arrival
  bool has_leaver_ = false;      // a rank has left generation_
  bool last_rank_left_ = false;  // the last one that was removed
  absl::Duration excused_until_ = -absl::InfiniteDuration();
  // These delay the first generation.
  absl::Duration grace_start_;
  absl::Duration held_until_ = -absl::InfiniteDuration();
  // Joiners that differ, by id; true once a member has polled after them.
  std::map<uint64_t, bool> misfits_;
};

}  // namespace paramo
