// Checks the arguments of the public calls, and assembles a peer.
#include "paramo/gossip.h"

#include <sys/eventfd.h>

#include <algorithm>
#include <cerrno>
#include <utility>

#include "absl/strings/ascii.h"
#include "absl/strings/str_cat.h"
#include "client/gossip/mixing.h"
#include "client/gossip/rounds.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "common/hash/hash128.h"
#include "common/tls/credentials.h"
#include "common/transport/server/advertise.h"

namespace paramo {
namespace gossip {
namespace {

Status ToStatus(const absl::Status& status, const std::string& group) {
  if (status.ok()) return {};
  ErrorDetails details;
  details.message = std::string(status.message());
  details.action = "gossip in group " + group;
  details.hint = "see docs/strategies/gossip.md";
  return {static_cast<Code>(status.code()), std::move(details)};
}

std::string DescribeSettings(const GossipOptions& options, size_t elements) {
  const std::string& definition = options.definition;
  const size_t constants = options.constants.size();
  // Peers compare this text, so the versions keep other algorithms out.
  return absl::StrCat(
      "group ", options.name, ", ", elements, " values, ",
      constants > 0 ? absl::StrCat(constants, " constant bytes, ") : "",
      options.topology == GossipTopology::kRing ? "ring" : "exponential",
      options.asynchronous ? ", asynchronous version 2" : ", synchronous",
      options.same_start ? ", same start version 2" : "",
      options.check_start ? ", checked start" : "", ", failure timeout ",
      options.failure_timeout.count(), " ms, model definition ",
      absl::Hex(HashBytes64(definition.data(), definition.size())));
}

class GossipPeer final : public Gossip {
 public:
  GossipPeer(GossipOptions options, size_t elements, const std::string& address,
             link::Endpoint endpoint, Descriptor wake)
      : options_(std::move(options)),
        elements_(elements),
        network_({address, DescribeSettings(options_, elements), options_.seeds,
                  elements, absl::FromChrono(options_.failure_timeout),
                  FloatsFor(options_.constants), options_.signature},
                 std::move(endpoint), std::move(wake), clock_),
        rounds_(options_, network_, clock_) {}

  Status Join(std::span<float> model) override {
    PARAMO_RETURN_IF_ERROR(Check(stage_ == kNew, model));
    PARAMO_RETURN_IF_ERROR(ToStatus(rounds_.Join(model), options_.name));
    stage_ = kJoined;
    return {};
  }
  Status Mix(std::span<float> model) override {
    PARAMO_RETURN_IF_ERROR(Check(stage_ == kJoined, model));
    return ToStatus(rounds_.Mix(model), options_.name);
  }
  Status Finish(std::span<float> model) override {
    PARAMO_RETURN_IF_ERROR(
        Check(stage_ == kJoined || stage_ == kFinishing, model));
    stage_ = kFinishing;
    PARAMO_RETURN_IF_ERROR(ToStatus(rounds_.Finish(model), options_.name));
    stage_ = kFinished;
    return {};
  }

  const std::string& address() const override { return network_.address(); }
  GossipState state() const override { return rounds_.state(); }

 private:
  enum Stage { kNew, kJoined, kFinishing, kFinished };

  Status Check(bool in_order, std::span<const float> model) const {
    absl::Status status;
    if (!in_order) {
      status = absl::FailedPreconditionError(
          stage_ == kNew      ? "this peer has not joined yet"
          : stage_ == kJoined ? "this peer has already joined"
                              : "this peer has finished");
    } else if (model.size() != elements_) {
      status = absl::InvalidArgumentError(absl::StrCat(
          "the model has ", model.size(), " values instead of ", elements_));
    } else if (!IsFinite(model)) {
      status = absl::InvalidArgumentError("the model is not finite");
    }
    return ToStatus(status, options_.name);
  }

  const GossipOptions options_;
  const size_t elements_;
  const SteadyClock clock_{};
  Network network_;
  Rounds rounds_;
  Stage stage_ = kNew;
};

// Returns null if the options are valid.
const char* FindProblem(const GossipOptions& options, size_t elements) {
  const std::string& name = options.name;
  if (name.empty() || name.size() > kTableNameBytesMax ||
      !absl::ascii_isalnum(name[0]) ||
      name.find_first_not_of("abcdefghijklmnopqrstuvwxyz0123456789._-") !=
          std::string::npos) {
    return "name must match [a-z0-9][a-z0-9._-]{0,127}";
  }
  if (elements == 0) return "the model is empty";
  if (options.statistics > elements) return "statistics exceeds the model";
  if (options.size < 1 || options.size > kGossipPeersMax) {
    return "size must be from 1 to 256";
  }
  if (options.seeds.size() > kGossipPeersMax) return "give at most 256 seeds";
  if (!(options.clip >= 0)) return "clip must be positive";
  if (options.timeout.count() <= 0) return "timeout must be positive";
  if (options.failure_timeout < std::chrono::milliseconds(100) ||
      options.failure_timeout > std::chrono::hours(1)) {
    return "failure_timeout must be from 100 ms to 1 h";
  }
  return nullptr;
}

absl::StatusOr<std::unique_ptr<Gossip>> OpenPeer(GossipOptions options,
                                                 size_t elements) {
  if (const char* problem = FindProblem(options, elements)) {
    return absl::InvalidArgumentError(problem);
  }
  std::vector<std::string> seeds;
  for (const std::string& list : options.seeds) {
    const auto parsed = ParseAddressList(list);
    if (!parsed.ok()) return Annotate(parsed.status(), "seeds");
    for (const Address& seed : *parsed) seeds.push_back(seed.ToString());
  }
  PARAMO_ASSIGN_OR_RETURN(const auto tls,
                          tls::Credentials::Open(options.tls_dir));
  const bool may_expose = options.insecure_listen || tls != nullptr;
  PARAMO_ASSIGN_OR_RETURN(
      const std::string listen,
      ChooseListenAddress(options.listen, may_expose, seeds));
  PARAMO_ASSIGN_OR_RETURN(
      auto endpoint, link::Endpoint::Listen(
                         listen, {.credentials = tls, .group = options.name}));
  if (!may_expose) PARAMO_RETURN_IF_ERROR(endpoint.RefuseOtherUsers());
  PARAMO_ASSIGN_OR_RETURN(
      const Address address,
      ChooseAdvertisedAddress(options.advertise, endpoint.address(), seeds));
  // A peer that was pointed at others must not start a group of its own.
  if (!seeds.empty() && !std::ranges::contains(seeds, address.ToString())) {
    options.size = std::max(options.size, 2u);
  }
  options.seeds = std::move(seeds);
  Descriptor wake(::eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC));
  if (!wake.valid()) return ErrnoStatus(errno, "eventfd");
  return std::make_unique<GossipPeer>(std::move(options), elements,
                                      address.ToString(), std::move(endpoint),
                                      std::move(wake));
}

}  // namespace
}  // namespace gossip

Result<std::unique_ptr<Gossip>> Gossip::Listen(GossipOptions options,
                                               size_t elements) {
  auto peer = gossip::OpenPeer(options, elements);
  if (!peer.ok()) return gossip::ToStatus(peer.status(), options.name);
  return *std::move(peer);
}

}  // namespace paramo
