#include "server/serving/scoring/score_service.h"

#include <algorithm>
#include <bit>
#include <utility>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/config/json.h"
#include "common/scoring/request_timeout.h"
#include "common/transport/address.h"
#include "paramo/v1/serving.pb.h"
#include "server/serving/lookup.h"
#include "server/serving/scoring/responses.h"

namespace paramo::serving {
namespace {

// A request that has its turn gets its scores with any number of shards, even
// if its timeout is shorter than a round trip.
constexpr absl::Duration kShardWaitMin = absl::Seconds(1);

bool NamesLoopback(const std::string& host) {
  absl::StatusOr<Address> address = ParseAddress(host);
  if (!address.ok()) address = ParseAddress(host + ":80");
  return address.ok() && IsLoopback(*address);
}

HttpResponse WrongMethod(const std::string& allowed) {
  HttpResponse response = ErrorResponse(
      absl::InvalidArgumentError("this path needs the method " + allowed));
  response.status = 405;
  response.headers["Allow"] = allowed;
  return response;
}

// Adds the member "ready" to `object`.
HttpResponse ReadinessResponse(JsonValue object, const absl::Status& status) {
  object.Set("ready", status.ok());
  if (status.ok()) return JsonResponse(object);
  object.Set("error", status.message());
  return JsonResponse(object, ErrorResponse(status).status);
}

}  // namespace

struct ScoreService::Route {
  enum Kind { kServer, kLive, kReady, kModel, kModelReady, kInfer };
  Kind kind;
  uint64_t version = 0;
};

ScoreService::ScoreService(Options options)
    : options_(std::move(options)),
      examples_(options_.metrics.AddCounter("paramo_serve_examples_total",
                                            "Examples that were scored.")),
      keys_(options_.metrics.AddCounter(
          "paramo_serve_keys_total",
          "Keys in the answered lookups of clients.")),
      unknown_keys_(options_.metrics.AddCounter(
          "paramo_serve_unknown_keys_total", "Those keys that had no row.")) {}

HttpResponse ScoreService::Answer(const RestRequest& request) {
  const absl::Duration start = options_.clock.Now();
  bool is_late = false;
  absl::StatusOr<HttpResponse> response = Dispatch(request, is_late);
  const absl::Status& status = response.status();
  if (request.method == "POST" && request.path.ends_with("/infer")) {
    metrics_.RecordRequest(options_.clock.Now() - start, status);
    metrics_.RecordResponse(absl::IsUnauthenticated(status) ? Outcome::kInvalid
                            : is_late ? Outcome::kLate
                                      : OutcomeOf(status));
  }
  if (!status.ok()) return ErrorResponse(status);
  return *std::move(response);
}

absl::Status ScoreService::Authorize(const RestRequest& request) const {
  // A web page can reach a loopback port by rebinding its own host name.
  if (options_.needs_loopback_host && !NamesLoopback(request.header("Host"))) {
    return absl::PermissionDeniedError(
        "without --tls-dir or --insecure-listen, the header Host must name "
        "localhost or a loopback address");
  }
  if (options_.access == nullptr) return absl::OkStatus();
  // Scores reveal no more than the version's records and rows do.
  PARAMO_RETURN_IF_ERROR(options_.access->Authorize(
      request.chain, request.caller, "/paramo.v1.Serving/DescribeVersion"));
  return request.caller.CheckName(options_.model + ".model");
}

absl::StatusOr<ScoreService::Route> ScoreService::FindRoute(
    const std::string& path) const {
  absl::string_view rest = absl::StripSuffix(path, "/");
  if (rest == "/v2") return Route{Route::kServer};
  if (rest == "/v2/health/live") return Route{Route::kLive};
  if (rest == "/v2/health/ready") return Route{Route::kReady};
  const std::string model = "/v2/models/" + options_.model;
  if (absl::ConsumePrefix(&rest, model)) {
    Route route = {Route::kModel};
    if (absl::ConsumeSuffix(&rest, "/infer")) {
      route.kind = Route::kInfer;
    } else if (absl::ConsumeSuffix(&rest, "/ready")) {
      route.kind = Route::kModelReady;
    }
    if (rest.empty() ||
        (absl::ConsumePrefix(&rest, "/versions/") &&
         absl::SimpleAtoi(rest, &route.version) && route.version != 0)) {
      return route;
    }
  }
  return absl::NotFoundError(absl::StrCat(
      "unknown path ", Printable(path, 200), "; this process scores at ", model,
      "/infer and ", model, "/versions/NUMBER/infer"));
}

absl::StatusOr<HttpResponse> ScoreService::Dispatch(const RestRequest& request,
                                                    bool& is_late) {
  PARAMO_RETURN_IF_ERROR(Authorize(request));
  PARAMO_ASSIGN_OR_RETURN(const Route route, FindRoute(request.path));
  if (route.kind == Route::kInfer) {
    if (request.method != "POST") return WrongMethod("POST");
    return Infer(request, route.version, is_late);
  }
  if (request.method != "GET" && request.method != "HEAD")
    return WrongMethod("GET");
  if (route.kind == Route::kServer) return ServerMetadataResponse();
  if (route.kind == Route::kLive) {
    return JsonResponse(JsonValue::Object({{"live", true}}));
  }
  if (route.kind == Route::kReady) {
    const absl::Status ready = options_.readiness();
    return ReadinessResponse(
        JsonValue::Object({{"live", true}}),
        ready.ok() ? ready : absl::UnavailableError(ready.message()));
  }
  RequestScope scope = MakeScope(request);
  const absl::Status opened = OpenVersion(route.version, scope);
  if (route.kind == Route::kModelReady) {
    return ReadinessResponse(JsonValue::Object({{"name", options_.model}}),
                             opened);
  }
  PARAMO_RETURN_IF_ERROR(opened);
  return ModelMetadataResponse(options_.model, *scope.version);
}

absl::StatusOr<HttpResponse> ScoreService::Infer(const RestRequest& request,
                                                 uint64_t number,
                                                 bool& is_late) {
  PARAMO_ASSIGN_OR_RETURN(const absl::string_view body, request.read_body());
  const auto timeout = scoring::FindRequestTimeout(body);
  const Deadline deadline(options_.clock,
                          timeout.value_or(options_.default_timeout));
  RequestScope scope = MakeScope(request);
  // A request must not hold a turn while its version loads.
  if (number != 0) PARAMO_RETURN_IF_ERROR(OpenVersion(number, scope));
  WorkQueue::Turn turn(options_.queue);
  const WorkQueue::Demand demand = {
      .time_left = deadline.left(),
      .size = {static_cast<size_t>(std::bit_width(body.size())),
               body.size() + 1.0},
      .is_time_assumed = !timeout.has_value()};
  PARAMO_RETURN_IF_ERROR(AwaitTurn(request, demand, turn));
  FaultPoint("serve.score.running");
  if (number == 0) PARAMO_RETURN_IF_ERROR(OpenVersion(number, scope));

  const LoadedVersion& version = *scope.version;
  PARAMO_ASSIGN_OR_RETURN(
      const scoring::InferRequest parsed,
      scoring::ParseInferRequest(body,
                                 request.header(scoring::kJsonLengthHeader)));
  const ModelSchema& schema = version.model->schema();
  const scoring::RowLookup lookup = [&](auto& entries, auto& keys) {
    scope.forwarding.timeout =
        std::clamp(deadline.left(), kShardWaitMin, kRestTimeout);
    return LookUpRows(scope, entries, keys);
  };
  const auto examples = scoring::ReadRequestExamples(parsed, schema, lookup);
  if (!examples.ok()) {
    return Annotate(examples.status(),
                    absl::StrCat("version ", version.number));
  }
  const auto scored = version.model->Score(*examples, lookup);
  // An example overflows the model's arithmetic, or needs too many rows.
  if (absl::IsOutOfRange(scored.status())) {
    return absl::InvalidArgumentError(absl::StrCat(
        "an example is too large for the model: ", scored.status().message()));
  }
  PARAMO_RETURN_IF_ERROR(scored.status());
  examples_.Add(scored->scores.size());
  keys_.Add(scored->keys);
  unknown_keys_.Add(scored->unknown_keys);
  columns_.Record(scoring::InputNames(schema.format), scored->columns);
  is_late = timeout.has_value() && deadline.passed();
  return ScoresResponse(options_.model, version.number, parsed, scored->scores);
}

absl::Status ScoreService::AwaitTurn(const RestRequest& request,
                                     const WorkQueue::Demand& demand,
                                     WorkQueue::Turn& turn) const {
  PARAMO_RETURN_IF_ERROR(turn.Join(demand));
  if (turn.IsCalled()) return turn.Await(request.is_cancelled);
  return turn.Await(request.has_closed);
}

RequestScope ScoreService::MakeScope(const RestRequest& request) {
  return {.peers = options_.peers,
          .budget = lookups_,
          .queue = options_.queue,
          .caller = request.caller,
          .forwarding = {.timeout = kRestTimeout,
                         .cancelled = request.is_cancelled}};
}

absl::Status ScoreService::OpenVersion(uint64_t number,
                                       RequestScope& scope) const {
  scope.version = options_.pool.current();
  if (scope.version != nullptr &&
      (number == 0 || number == scope.version->number)) {
    return absl::OkStatus();
  }
  if (number == 0) {
    return absl::UnavailableError(
        absl::StrCat("not ready: ", options_.readiness().message()));
  }
  const Deadline deadline(options_.clock, kRestTimeout);
  PARAMO_ASSIGN_OR_RETURN(scope.version,
                          options_.pool.Get(number, kRestTimeout));
  if (scope.version == nullptr) {
    return absl::UnavailableError(
        absl::StrCat("version ", number, " is still loading"));
  }
  scope.forwarding.timeout = deadline.left();
  return LoadOnOtherShards(scope);
}

absl::StatusOr<std::vector<scoring::FoundRows>> ScoreService::LookUpRows(
    RequestScope& scope, const std::vector<std::string>& entries,
    const std::vector<uint64_t>& keys) {
  v1::LookupRequest request;
  for (const std::string& entry : entries) {
    auto& part = *request.add_tables();
    part.set_name(entry);
    part.mutable_keys()->Add(keys.begin(), keys.end());
  }
  v1::LookupReply reply;
  SteppedLookup lookup(scope, request, reply);
  for (bool has_more = true; has_more;) {
    PARAMO_ASSIGN_OR_RETURN(has_more, lookup.ReadStep());
  }
  PARAMO_RETURN_IF_ERROR(lookup.Forward());
  std::vector<scoring::FoundRows> result;
  for (const auto& table : reply.tables()) {
    auto& [values, found] = result.emplace_back();
    values.resize(table.values().size() / sizeof(float));
    std::ranges::copy(table.values(), reinterpret_cast<char*>(values.data()));
    found = table.found();
  }
  return result;
}

}  // namespace paramo::serving
