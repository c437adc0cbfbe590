#include "common/metrics/metrics_http.h"

#include <unistd.h>

#include <fstream>
#include <utility>

#include "common/base/status.h"

namespace paramo {
namespace {

double ResidentBytes() {
  double mapped_pages = 0;
  double resident_pages = 0;
  std::ifstream("/proc/self/statm") >> mapped_pages >> resident_pages;
  return resident_pages * getpagesize();
}

HttpResponse AnswerHttp(const MetricsHttp::Options& options,
                        const HttpRequest& request) {
  if (request.path == "/metrics") {
    return {200, options.registry->PrometheusText(),
            "text/plain; version=0.0.4; charset=utf-8"};
  }
  const auto probe = options.probes.find(request.path);
  if (probe == options.probes.end()) return {404, "try /metrics or /healthz\n"};
  const absl::Status status =
      probe->second ? probe->second() : absl::OkStatus();
  if (status.ok()) return {200, "ok\n"};
  return {503, ToString(status) + "\n"};
}

}  // namespace

absl::StatusOr<std::unique_ptr<MetricsHttp>> MetricsHttp::Start(
    Options options) {
  options.probes.emplace("/healthz", options.health);
  auto server =
      HttpServer::Start({.host = options.host,
                         .port = options.port,
                         .timeout = options.timeout,
                         .handler = std::bind_front(AnswerHttp, options)});
  PARAMO_RETURN_IF_ERROR(Annotate(server.status(), "cannot serve metrics"));
  std::unique_ptr<MetricsHttp> http(new MetricsHttp);
  http->server_ = *std::move(server);
  http->memory_ = options.registry->AddGaugeFunction(
      "paramo_resident_memory_bytes", "Resident set size of the process.", {},
      ResidentBytes);
  return http;
}

}  // namespace paramo
