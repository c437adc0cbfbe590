#include "server/coordinator/state_version.h"

#include <algorithm>
#include <string>

#include "common/base/limits.h"
#include "common/base/random.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/stored.pb.h"

namespace paramo {
namespace {

// 64 runs x 16 B = 1 KiB in every state. A server that missed more runs is
// checked by its tables and shard epochs alone.
constexpr int kRunsMax = 64;

}  // namespace

StateVersion::StateVersion(Changes& changes)
    : changes_(changes), stored_(std::make_unique<v1::StoredVersion>()) {}

StateVersion::~StateVersion() = default;

void StateVersion::Reset(uint64_t version) {
  stored_->Clear();
  starting_.clear();
  stored_->set_version(version);
}

absl::Status StateVersion::Load(absl::string_view value) {
  if (stored_->ParseFromString(std::string(value)) && stored_->version() > 0) {
    return absl::OkStatus();
  }
  return absl::DataLossError("unreadable version entry");
}

void StateVersion::BeginRun() {
  if (stored_->runs_size() >= kRunsMax) {
    stored_->mutable_runs()->DeleteSubrange(0, 1);
  }
  v1::CoordinatorRun& run = *stored_->add_runs();
  run.set_id(MakeRandomId());
  run.set_first_version(stored_->version() + 1);
  changes_.MarkStateChanged();
}

void StateVersion::Advance() {
  stored_->set_version(stored_->version() + 1);
  changes_.Put(kKey, stored_->SerializeAsString());
}

void StateVersion::NoteAccepted(uint32_t server, uint64_t version) {
  if (version <= AcceptedBy(server) || version > stored_->version()) return;
  auto& accepted = *stored_->mutable_accepted();
  accepted[server] = version;
  if (accepted.size() > kServersMax) {
    // The list of servers has forgotten one, usually the one heard least
    // lately.
    accepted.erase(std::min_element(
        accepted.begin(), accepted.end(),
        [](const auto& a, const auto& b) { return a.second < b.second; }));
  }
  const auto started = starting_.find(server);
  if (started == starting_.end() || version <= started->second) return;
  starting_.erase(started);
  changes_.Put(kKey, stored_->SerializeAsString());
}

void StateVersion::NoteStarted(uint32_t server) {
  starting_[server] = stored_->version();
}

uint64_t StateVersion::AcceptedBy(uint32_t server) const {
  const auto found = stored_->accepted().find(server);
  return found == stored_->accepted().end() ? 0 : found->second;
}

uint64_t StateVersion::first_of_run() const {
  return stored_->runs().rbegin()->first_version();
}

void StateVersion::FillState(v1::ClusterState* state) const {
  state->set_version(stored_->version());
  *state->mutable_runs() = stored_->runs();
}

}  // namespace paramo
