#include "server/federated/service.h"

#include <algorithm>
#include <atomic>
#include <map>

#include "absl/strings/ascii.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/federated/limits.h"
#include "common/tls/denial_log.h"
#include "common/transport/server/access_control.h"
#include "paramo/v1/federated.grpc.pb.h"
#include "server/federated/runner_internal.h"

namespace paramo::federated {
namespace {

constexpr size_t kLoadedMax = 256;

using Context = grpc::CallbackServerContext;
using Kind = PendingCall::Kind;

struct Reactor final : grpc::ServerUnaryReactor {
  void OnCancel() override { cancelled = true; }
  void OnDone() override { delete this; }
  void End(const absl::Status& status) {
    Finish({static_cast<grpc::StatusCode>(status.code()),
            std::string(status.message().substr(0, kErrorBytesMax))});
  }

  std::atomic<bool> cancelled = false;
  std::shared_ptr<void> ticket;  // see Aggregator::Fetch
};

absl::Status CheckFederationName(const std::string& name) {
  const auto allowed = [](char c) {
    return absl::ascii_islower(c) || absl::ascii_isdigit(c) || c == '.' ||
           c == '_' || c == '-';
  };
  if (!name.empty() && name.size() <= kNameBytesMax &&
      std::all_of(name.begin(), name.end(), allowed)) {
    return absl::OkStatus();
  }
  return absl::InvalidArgumentError(
      absl::StrCat("federation name '", Printable(name), "' must be 1 to ",
                   kNameBytesMax, " characters of a-z, 0-9, `.`, `_` and `-`"));
}

absl::Status CheckSchedule(const v1::SiteSchedule& schedule) {
  bool valid = schedule.ByteSizeLong() <= kScheduleBytesMax;
  for (const auto& entry : schedule.from_round()) {
    valid &= entry.second.size() <= kSiteSettingsBytesMax;
  }
  if (valid) return absl::OkStatus();
  return absl::InvalidArgumentError(
      "the site settings exceed 4 KiB for a round, or 512 KiB in all");
}

absl::StatusOr<Settings> CheckCreation(
    const v1::CreateFederationRequest& request) {
  const v1::FederationDefinition& given = request.definition();
  PARAMO_RETURN_IF_ERROR(CheckSchedule(request.schedule()));
  PARAMO_ASSIGN_OR_RETURN(const ModelParts parts, ModelParts::Parse(given));
  if (given.ByteSizeLong() > kLayoutBytesMax) {
    return absl::InvalidArgumentError("the layout and settings exceed 1 MiB");
  }
  PARAMO_ASSIGN_OR_RETURN(Settings settings, ParseSettings(given.settings()));
  if (settings.privacy && parts.update_size != parts.base_size) {
    return absl::InvalidArgumentError(
        "with `privacy`, the extension may hold only constants");
  }
  return settings;
}

// A site that does not set `extended` would ignore its settings and a part of
// the model.
absl::Status CheckSiteRelease(const v1::PollRoundRequest& request) {
  if (request.extended()) return absl::OkStatus();
  return absl::FailedPreconditionError(
      "this site runs a release of Paramo that is too old; upgrade it to the "
      "release of the coordinator");
}

// One certificate is one site, whatever name the request claims.
absl::StatusOr<v1::SiteId> Identify(const Context& context,
                                    const v1::SiteId& claimed) {
  const tls::Identity caller = CallerOf(context);
  v1::SiteId site;
  site.set_name(caller.role == tls::Role::kSite ? caller.name : claimed.name());
  site.set_incarnation(claimed.incarnation());
  if (site.name().empty() || site.name().size() > kNameBytesMax) {
    return absl::InvalidArgumentError(
        absl::StrCat("a site needs a name of 1 to ", kNameBytesMax,
                     " bytes, in its options or its certificate"));
  }
  if (site.incarnation() != 0) return site;
  return absl::InvalidArgumentError("site.incarnation must not be 0");
}

class Service final : public v1::Federations::CallbackService {
 public:
  Service(Host& host, const Clock& clock, MetricsRegistry& metrics)
      : host_(host), clock_(clock), metrics_(metrics) {}

  Reactor* CreateFederation(Context* context,
                            const v1::CreateFederationRequest* request,
                            v1::UploadReply* reply) override {
    const auto settings = CheckCreation(*request);
    return Queue(__func__, *context, *request, Kind::kCreate, settings.status(),
                 [=](Aggregator& aggregator, absl::Duration, Reactor&) {
                   return aggregator.Create(*request, *settings, *reply);
                 });
  }

  Reactor* ConfigureSites(Context* context,
                          const v1::ConfigureSitesRequest* request,
                          v1::ConfigureSitesReply*) override {
    return Queue(__func__, *context, *request, Kind::kChange,
                 CheckSchedule(request->schedule()),
                 [=](Aggregator& aggregator, absl::Duration, Reactor&) {
                   return aggregator.Configure(request->schedule());
                 });
  }

  Reactor* StopFederation(Context* context,
                          const v1::StopFederationRequest* request,
                          v1::StopFederationReply*) override {
    return Queue(__func__, *context, *request, Kind::kChange, absl::OkStatus(),
                 [](Aggregator& aggregator, absl::Duration, Reactor&) {
                   return aggregator.Stop();
                 });
  }

  Reactor* DescribeFederation(Context* context,
                              const v1::DescribeFederationRequest* request,
                              v1::FederationStatus* reply) override {
    return Queue(__func__, *context, *request, Kind::kUse, absl::OkStatus(),
                 [=](Aggregator& aggregator, absl::Duration waited, Reactor&) {
                   return aggregator.Describe(*request, waited, *reply);
                 });
  }

  Reactor* DeleteFederation(Context* context,
                            const v1::DeleteFederationRequest* request,
                            v1::DeleteFederationReply*) override {
    return Queue(__func__, *context, *request, Kind::kDelete, absl::OkStatus(),
                 nullptr);
  }

  Reactor* FetchModel(Context* context, const v1::FetchModelRequest* request,
                      v1::ModelChunk* reply) override {
    return Queue(__func__, *context, *request, Kind::kUse, absl::OkStatus(),
                 [=](Aggregator& aggregator, absl::Duration, Reactor& reactor) {
                   return aggregator.Fetch(*request, reactor.ticket, *reply);
                 });
  }

  Reactor* PollRound(Context* context, const v1::PollRoundRequest* request,
                     v1::RoundTask* reply) override {
    const auto site = Identify(*context, request->site());
    absl::Status status = site.status();
    status.Update(CheckSiteRelease(*request));
    // The role `site` may not learn the names of the other sites.
    const bool sees_names = CallerOf(*context).role != tls::Role::kSite;
    return Queue(__func__, *context, *request, Kind::kUse, status,
                 [=](Aggregator& aggregator, absl::Duration waited, Reactor&) {
                   Outcome outcome =
                       aggregator.Poll(*site, *request, waited, *reply);
                   if (!sees_names && !reply->holdup().empty()) {
                     reply->set_holdup(
                         "the rounds wait for another site, which the owner's "
                         "report names");
                   }
                   return outcome;
                 });
  }

  Reactor* Contribute(Context* context, const v1::ContributeRequest* request,
                      v1::UploadReply* reply) override {
    const auto site = Identify(*context, request->site());
    return Queue(__func__, *context, *request, Kind::kUse, site.status(),
                 [=](Aggregator& aggregator, absl::Duration, Reactor&) {
                   return aggregator.Contribute(*site, *request, *reply);
                 });
  }

 private:
  using Handler = std::function<Outcome(Aggregator&, absl::Duration, Reactor&)>;

  // `status` is the result of the method's own validation.
  template <typename Request>
  Reactor* Queue(const char* method, const Context& context,
                 const Request& request, Kind kind, absl::Status status,
                 Handler handler) {
    auto* reactor = new Reactor;
    PendingCall call;
    call.kind = kind;
    call.bytes = request.ByteSizeLong();
    call.attempt = [=](Aggregator& aggregator, absl::Duration waited) {
      return handler(aggregator, waited, *reactor);
    };
    call.cancelled = [reactor] { return reactor->cancelled.load(); };
    const tls::Identity caller = CallerOf(context);
    call.finish = [=, this, &context, &request](const absl::Status& end) {
      if (kind != Kind::kUse && !absl::IsPermissionDenied(end)) {
        host_.Audit(caller, context.peer(), method, request.federation(), end);
      }
      reactor->End(denials_.Record(caller, method, end));
    };
    status.Update(CheckFederationName(request.federation()));
    status.Update(caller.CheckName(request.federation()));
    if (status.ok()) status = Post(request.federation(), call);
    if (!status.ok()) call.finish(status);
    return reactor;
  }

  absl::Status Post(const std::string& name, PendingCall call) {
    PARAMO_RETURN_IF_ERROR(host_.CurrentTerm().status());
    if (call.kind != Kind::kCreate) {
      PARAMO_RETURN_IF_ERROR(CheckHasTable(host_, name));
    }
    const MutexLock lock(mu_);
    std::erase_if(runners_,
                  [](const auto& one) { return one.second.stopped(); });
    if (runners_.size() >= kLoadedMax && !runners_.contains(name)) {
      return absl::ResourceExhaustedError(absl::StrCat(
          kLoadedMax, " federations were in use during the last minute"));
    }
    return runners_.try_emplace(name, host_, clock_, metrics_, name)
        .first->second.Post(std::move(call));
  }

  Host& host_;
  const Clock& clock_;
  MetricsRegistry& metrics_;
  tls::DenialLog denials_{metrics_};
  Mutex mu_;
  std::map<std::string, Runner> runners_ ABSL_GUARDED_BY(mu_);
};

}  // namespace

std::unique_ptr<grpc::Service> MakeService(Host& host, const Clock& clock,
                                           MetricsRegistry& metrics) {
  return std::make_unique<Service>(host, clock, metrics);
}

}  // namespace paramo::federated
