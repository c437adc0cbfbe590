// Combines the rendezvous with one ring per generation.
#include "paramo/group.h"

#include <optional>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/collective/rendezvous_internal.h"
#include "client/collective/ring.h"
#include "client/core/core.h"
#include "common/base/status.h"
#include "common/transport/server/advertise.h"
#include "common/transport/server/insecure.h"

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
      return "members on different hosts need a listen address that their "
             "peers can reach";
    default:
      return "see docs/collectives.md";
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

class RingGroup final : public Group {
 public:
  RingGroup(GroupOptions options, link::Endpoint endpoint,
            const std::vector<std::string>& coordinators,
            const std::string& address)
      : options_(std::move(options)),
        endpoint_(std::move(endpoint)),
        rendezvous_(coordinators, options_, address),
        waiter_(absl::FromChrono(options_.timeout),
                [this] { return Check(); }) {}

  uint32_t rank() const override { return current_.topology.rank; }
  uint32_t size() const override { return current_.topology.addresses.size(); }
  uint64_t generation() const override { return current_.generation; }
  uint64_t step() const override { return current_.step; }
  uint32_t source() const override { return current_.source; }
  uint64_t bytes_sent() const override { return bytes_sent_; }
  Status status() const override {
    return ToStatus(rendezvous_.status(), options_.name);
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

  Status Reform(uint64_t step) override {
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
  absl::Status Check() const {
    if (options_.interrupted && options_.interrupted())
      return absl::CancelledError("interrupted");
    return rendezvous_.status();
  }

  absl::Status Connect(uint64_t step) {
    link::Waiter waiter(kConnectTimeout, [this] { return Check(); });
    for (int attempt = 1;; ++attempt) {
      const std::vector<std::string> before = current_.topology.addresses;
      PARAMO_ASSIGN_OR_RETURN(current_, rendezvous_.AwaitGeneration(step));
      if (current_.topology.addresses != before) attempt = 1;
      absl::StatusOr<Mesh> mesh =
          Mesh::Connect(current_.topology, endpoint_, waiter);
      if (mesh.ok()) {
        ring_.emplace(*std::move(mesh), waiter_, bytes_sent_);
        return absl::OkStatus();
      }
      if (absl::IsCancelled(mesh.status())) return mesh.status();
      // If the generation has ended, a peer had the failure and reports it.
      if (attempt >= kConnectAttempts && rendezvous_.status().ok()) {
        return absl::UnavailableError(mesh.status().message());
      }
    }
  }

  // Closing the links fails the neighbours' calls, and so on around the ring.
  void Disconnect(const absl::Status& cause) {
    rendezvous_.End(std::string(cause.message()));
    ring_.reset();
  }

  Status Run(const Operation& call, const void* input, void* output) {
    absl::Status status = rendezvous_.status();
    if (status.ok()) status = ring_->Run(call, input, output);
    if (!status.ok() && !absl::IsInvalidArgument(status)) Disconnect(status);
    return ToStatus(status, options_.name);
  }

  const GroupOptions options_;
  link::Endpoint endpoint_;
  Rendezvous rendezvous_;
  link::Waiter waiter_;
  uint64_t bytes_sent_ = 0;
  Assignment current_;
  std::optional<Ring> ring_;  // present while rendezvous_.status() is OK
};

absl::StatusOr<std::unique_ptr<Group>> Listen(
    const std::vector<std::string>& coordinators, const GroupOptions& options) {
  if (options.timeout.count() <= 0)
    return absl::InvalidArgumentError("timeout must be positive");
  PARAMO_RETURN_IF_ERROR(CheckListen(options.listen, options.insecure_listen));
  PARAMO_ASSIGN_OR_RETURN(auto endpoint,
                          link::Endpoint::Listen(options.listen));
  PARAMO_ASSIGN_OR_RETURN(
      const Address address,
      ChooseAdvertisedAddress(options.advertise, endpoint.address(),
                              coordinators));
  return std::make_unique<RingGroup>(options, std::move(endpoint), coordinators,
                                     address.ToString());
}

}  // namespace
}  // namespace collective

Result<std::unique_ptr<Group>> Group::Join(Cluster& cluster,
                                           GroupOptions options) {
  auto group =
      collective::Listen(cluster.core().control().addresses(), options);
  if (!group.ok()) return collective::ToStatus(group.status(), options.name);
  PARAMO_RETURN_IF_ERROR((*group)->Reform(0));
  return *std::move(group);
}

}  // namespace paramo
