// Combines the rendezvous with one ring per generation.
#include "paramo/group.h"

#include <atomic>
#include <memory>
#include <new>
#include <string>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "client/collective/rendezvous_internal.h"
#include "client/collective/ring.h"
#include "client/core/core.h"
#include "client/core/lifetime/caller.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "common/transport/server/advertise.h"

namespace paramo {
namespace collective {
namespace {

using Kind = Operation::Kind;

// Connecting also fails when a member dies or joins. Repeated failures among
// the same members mean that the network is at fault.
constexpr int kConnectAttempts = 3;
constexpr absl::Duration kConnectTimeout = absl::Seconds(10);

const char* HintFor(Code code) {
  switch (code) {
    case Code::kAborted:
    case Code::kCancelled:
      return "re-form the group and repeat the step";
    case Code::kDeadlineExceeded:
      return "check that all members run and make the same calls, or raise the "
             "timeout";
    case Code::kUnavailable:
      return "members listen beyond loopback only with --tls-dir, or with "
             "--insecure-listen on a trusted network; if peers cannot reach "
             "the address that a member chooses, set --listen HOST:PORT";
    default:
      return "see docs/strategies/collectives.md";
  }
}

Status ToStatus(const absl::Status& status, const std::string& group) {
  if (status.ok()) return {};
  const auto code = static_cast<Code>(status.code());
  ErrorDetails details;
  details.message = std::string(status.message());
  details.action = "collective of group " + group;
  details.hint = HintFor(code);
  return {code, std::move(details)};
}

// What a group shares with its subgroups.
struct Member {
  Member(GroupOptions group_options, const client::Control& control,
         const std::string& address)
      : options(std::move(group_options)),
        rendezvous(control, options, address, clock) {}

  const GroupOptions options;
  const SteadyClock clock{};  // not the cluster's, which a group may outlive
  Rendezvous rendezvous;
  std::atomic<uint64_t> bytes_sent = 0;  // a statistic; orders nothing
};

// The calls of Collective on one ring.
template <typename Interface>
class RingCalls : public Interface {
 public:
  // A forked child must neither close its parent's links nor join its thread.
  ~RingCalls() override {
    if (!client::IsForked()) return;
    (void)ring_.release();
    new (std::nothrow) std::shared_ptr<Member>(member_);
  }

  Status AllReduce(ConstElements input, Elements output, ReduceOp op) override {
    return Run(Operation::Of(Kind::kAllReduce, input, output, op), input.data,
               output.data);
  }
  Status ReduceScatter(ConstElements input, Elements output,
                       ReduceOp op) override {
    return Run(Operation::Of(Kind::kReduceScatter, input, output, op),
               input.data, output.data);
  }
  Status AllGather(ConstElements input, Elements output) override {
    return Run(Operation::Of(Kind::kAllGather, input, output), input.data,
               output.data);
  }
  Status Broadcast(Elements data, uint32_t root) override {
    return Run(Operation::Of(Kind::kBroadcast, data, data, {}, root), data.data,
               data.data);
  }
  Status Send(ConstElements data, uint32_t peer) override {
    return Run(Operation::Of(Kind::kSend, data, data, {}, peer), data.data,
               nullptr);
  }
  Status Receive(Elements data, uint32_t peer) override {
    return Run(Operation::Of(Kind::kReceive, data, data, {}, peer), data.data,
               data.data);
  }

  void Abort() override {
    rendezvous_.End("this member aborted the generation");
  }

 protected:
  explicit RingCalls(std::shared_ptr<Member> member)
      : member_(std::move(member)),
        waiter_(absl::FromChrono(options_.timeout),
                [this] { return Check(); }) {}

  void Attach(Mesh mesh) {
    ring_ = std::make_unique<Ring>(std::move(mesh), waiter_, call_bytes_);
  }

  absl::Status Check() const {
    if (options_.interrupted && options_.interrupted())
      return absl::CancelledError("interrupted");
    return rendezvous_.status();
  }

  // Closing the links fails the neighbours' calls, and so on around the ring.
  void Disconnect(const absl::Status& cause) {
    rendezvous_.End(std::string(cause.message()));
    ring_.reset();
  }

  Status Run(const Operation& call, const void* input, void* output) {
    PARAMO_RETURN_IF_ERROR(client::CheckMayBlock());
    absl::Status status = rendezvous_.status();
    if (status.ok() && !ring_)
      status =
          absl::AbortedError("the subgroup belongs to an earlier generation");
    if (status.ok()) status = ring_->Run(call, input, output);
    member_->bytes_sent += std::exchange(call_bytes_, 0);
    if (!status.ok() && !absl::IsInvalidArgument(status)) Disconnect(status);
    return ToStatus(status, options_.name);
  }

  const std::shared_ptr<Member> member_;  // of the group and its subgroups
  const GroupOptions& options_ = member_->options;
  Rendezvous& rendezvous_ = member_->rendezvous;
  link::Waiter waiter_;
  uint64_t call_bytes_ = 0;
  std::unique_ptr<Ring> ring_;  // null after a failure
};

class Subgroup final : public RingCalls<Collective> {
 public:
  Subgroup(std::shared_ptr<Member> member, Mesh mesh)
      : RingCalls(std::move(member)),
        rank_(mesh.rank),
        size_(mesh.peers.size()) {
    Attach(std::move(mesh));
  }

  uint32_t rank() const override { return rank_; }
  uint32_t size() const override { return size_; }

 private:
  const uint32_t rank_;
  const uint32_t size_;
};

class RingGroup final : public RingCalls<Group> {
 public:
  RingGroup(std::shared_ptr<Member> member, link::Endpoint endpoint)
      : RingCalls(std::move(member)), endpoint_(std::move(endpoint)) {}
  // Peers that wait in NCCL would not notice the closed links.
  ~RingGroup() override {
    if (client::IsForked()) return;
    if (agreed()) rendezvous_.End("this member left between agreed calls");
  }

  uint32_t rank() const override { return current_.topology.rank; }
  uint32_t size() const override { return current_.topology.addresses.size(); }
  uint64_t generation() const override { return current_.generation; }
  uint64_t incarnation() const override { return current_.incarnation; }
  uint64_t step() const override { return current_.step; }
  uint32_t source() const override { return current_.source; }
  uint64_t bytes_sent() const override { return member_->bytes_sent; }
  Status status() const override {
    return ToStatus(rendezvous_.status(), options_.name);
  }

  void set_agreed(bool agreed) override {
    if (ring_) ring_->set_agreed(agreed);
  }
  bool agreed() const override { return ring_ && ring_->agreed(); }

  Result<std::unique_ptr<Collective>> Split(int32_t color) override {
    // The gather also shows that all ranks have accepted their earlier links.
    std::vector<int32_t> colors(size());
    PARAMO_RETURN_IF_ERROR(AllGather(std::span(&color, 1), colors));
    Topology topology = {++current_.topology.token, 0, {}};
    for (uint32_t other = 0; other < size(); ++other) {
      if (colors[other] != color) continue;
      if (other < rank()) ++topology.rank;
      topology.addresses.push_back(current_.topology.addresses[other]);
    }
    absl::StatusOr<Mesh> mesh = Mesh::Connect(topology, endpoint_, waiter_);
    if (!mesh.ok()) {
      Disconnect(mesh.status());
      return ToStatus(mesh.status(), options_.name);
    }
    return std::unique_ptr<Collective>(
        std::make_unique<Subgroup>(member_, *std::move(mesh)));
  }

  Status Reform(uint64_t step) override {
    PARAMO_RETURN_IF_ERROR(client::CheckMayBlock());
    Disconnect(absl::AbortedError("this member is re-forming the group"));
    const absl::Status status = Connect(step);
    if (!status.ok()) Disconnect(status);
    return ToStatus(status, options_.name);
  }

  bool snapshot_pending() const override {
    return rendezvous_.snapshot_pending();
  }
  void AwaitSnapshot(uint64_t step) override {
    rendezvous_.AwaitSnapshot(step);
  }

 private:
  absl::Status Connect(uint64_t step) {
    link::Waiter waiter(kConnectTimeout, [this] { return Check(); });
    for (int attempt = 1;; ++attempt) {
      const std::vector<std::string> before = current_.topology.addresses;
      PARAMO_ASSIGN_OR_RETURN(current_, rendezvous_.AwaitGeneration(step));
      if (current_.topology.addresses != before) attempt = 1;
      absl::StatusOr<Mesh> mesh =
          Mesh::Connect(current_.topology, endpoint_, waiter);
      if (mesh.ok()) {
        Attach(*std::move(mesh));
        return absl::OkStatus();
      }
      if (absl::IsCancelled(mesh.status())) return mesh.status();
      // If the generation has ended, a peer had the failure and reports it.
      if (attempt >= kConnectAttempts && rendezvous_.status().ok()) {
        return absl::UnavailableError(mesh.status().message());
      }
    }
  }

  link::Endpoint endpoint_;
  Assignment current_;
};

// A member on the coordinator's host may reach it through loopback. The servers
// then show on which network the other members are.
std::vector<std::string> ClusterAddresses(client::Core& core) {
  std::vector<std::string> addresses = core.control().addresses();
  if (const std::shared_ptr<const ShardMap> map = core.view().map()) {
    for (const ServerLocation& server : map->servers()) {
      addresses.push_back(server.address);
    }
  }
  return addresses;
}

absl::StatusOr<std::unique_ptr<Group>> Listen(client::Core& core,
                                              const GroupOptions& options) {
  if (options.timeout.count() <= 0)
    return absl::InvalidArgumentError("timeout must be positive");
  const client::Control& control = core.control();
  const std::vector<std::string> peers = ClusterAddresses(core);
  const bool may_expose = options.insecure_listen || control.tls() != nullptr;
  PARAMO_ASSIGN_OR_RETURN(
      const std::string listen,
      ChooseListenAddress(options.listen, may_expose, peers));
  PARAMO_ASSIGN_OR_RETURN(
      auto endpoint,
      link::Endpoint::Listen(listen, {control.tls(), options.name}));
  PARAMO_ASSIGN_OR_RETURN(
      const Address address,
      ChooseAdvertisedAddress(options.advertise, endpoint.address(), peers));
  return std::make_unique<RingGroup>(
      std::make_shared<Member>(options, control, address.ToString()),
      std::move(endpoint));
}

}  // namespace
}  // namespace collective

Result<std::unique_ptr<Group>> Group::Join(Cluster& cluster,
                                           GroupOptions options) {
  PARAMO_RETURN_IF_ERROR(client::CheckMayBlock());
  auto group = collective::Listen(cluster.core(), options);
  if (!group.ok()) return collective::ToStatus(group.status(), options.name);
  PARAMO_RETURN_IF_ERROR((*group)->Reform(options.step));
  return *std::move(group);
}

}  // namespace paramo
