#include "server/coordinator/dashboard/dashboard.h"

#include <google/protobuf/stubs/common.h>
#include <google/protobuf/util/json_util.h>

#include <array>
#include <utility>

#include "common/base/status.h"
#include "common/health/shard_service.h"
#include "paramo/v1/monitor.pb.h"
#include "server/coordinator/dashboard/access.h"
#include "server/coordinator/dashboard/files.h"
#include "server/coordinator/dashboard/health_json.h"

namespace paramo {
namespace {

HttpResponse JsonResponse(const google::protobuf::Message& message) {
  google::protobuf::util::JsonPrintOptions options;
#if GOOGLE_PROTOBUF_VERSION >= 5026000
  options.always_print_fields_with_no_presence = true;
#else
  options.always_print_primitive_fields = true;
#endif
  std::string json;
  const auto status =
      google::protobuf::util::MessageToJsonString(message, &json, options);
  if (!status.ok()) return {500, status.ToString()};
  return {200, std::move(json), "application/json"};
}

}  // namespace

absl::StatusOr<std::unique_ptr<Dashboard>> Dashboard::Start(
    const Options& options) {
  const absl::StatusOr<Address> listen = ParseAddress(options.listen);
  PARAMO_RETURN_IF_ERROR(Annotate(listen.status(), "--dashboard-listen"));
  PARAMO_RETURN_IF_ERROR(CheckDashboardAccess(*listen, options.password_file));
  std::unique_ptr<Dashboard> dashboard(new Dashboard(options));
  auto http = HttpServer::Start(
      {.host = listen->host,
       .port = listen->port,
       .threads = 8,  // a browser opens up to six connections, some in advance
       .timeout = absl::Seconds(5),
       .handler = std::bind_front(&Dashboard::Respond, dashboard.get())});
  PARAMO_RETURN_IF_ERROR(Annotate(http.status(), "--dashboard-listen"));
  dashboard->http_ = *std::move(http);
  dashboard->address_ = {listen->host, dashboard->http_->port()};
  return dashboard;
}

HttpResponse Dashboard::Respond(const HttpRequest& request) {
  const auto refusal = RefuseDashboardRequest(request, options_.password_file);
  HttpResponse response = refusal.has_value() ? *refusal : Route(request);
  // The browser then refuses external requests and HTML built from strings.
  response.headers.insert({{"Content-Security-Policy",
                            "default-src 'self'; base-uri 'none'; "
                            "require-trusted-types-for 'script'"},
                           {"X-Content-Type-Options", "nosniff"},
                           {"Cache-Control", "no-store"}});
  return response;
}

HttpResponse Dashboard::Route(const HttpRequest& request) {
  if (request.path == "/api/overview") {
    const auto job = request.query.find("job");
    return JsonResponse(
        FetchOverview(job == request.query.end() ? "" : job->second));
  }
  if (request.path == "/api/servers") {
    const auto state = options_.watch.state();
    return JsonResponse(state ? servers_.FetchFigures(*state)
                              : v1::ServerFigures());
  }
  if (request.path == "/api/versions") {
    return JsonResponse(
        versions_.Poll(options_.monitor.ComputeOverview("").snapshots()));
  }
  if (request.path == "/api/health") {
    const v1::Overview overview = options_.monitor.ComputeOverview("");
    if (!overview.has_state()) return {503, overview.unavailable() + "\n"};
    return {200, ComputeHealthJson(overview, FetchProcesses(overview.state())),
            "application/json"};
  }
  const std::string path = request.path == "/" ? "/index.html" : request.path;
  for (const DashboardFile& file : DashboardFiles()) {
    if (path == file.path) return {200, std::string(file.content), file.type};
  }
  return {404, "not found; the dashboard is at /\n"};
}

v1::Overview Dashboard::FetchOverview(const std::string& job) {
  v1::Overview overview = options_.monitor.ComputeOverview(job);
  if (overview.has_state() &&
      health::IsInDoubt(overview.state(), std::array{DescribeThisCoordinator(
                                              options_.metrics, {})})) {
    CorrectOverview(FetchProcesses(overview.state()), overview);
  }
  return overview;
}

std::vector<health::Process> Dashboard::FetchProcesses(
    const v1::ClusterState& state) {
  std::vector<health::Process> processes = servers_.FetchProcesses(state);
  processes.push_back(
      DescribeThisCoordinator(options_.metrics, options_.troubles.Update()));
  return processes;
}

}  // namespace paramo
