#include "tests/chaos/storage_watch.h"

#include <arpa/inet.h>
#include <sys/socket.h>

#include <array>
#include <string>
#include <utility>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "client/cli/local/process.h"

namespace paramo::chaos {
namespace {

// `address` is ip:port. Returns an empty page after any error.
std::string FetchMetricsPage(const std::string& address) {
  const std::pair<std::string, std::string> parts =
      absl::StrSplit(address, ':');
  sockaddr_in peer{};
  uint32_t port = 0;
  if (!absl::SimpleAtoi(parts.second, &port) ||
      ::inet_pton(AF_INET, parts.first.c_str(), &peer.sin_addr) != 1) {
    return "";
  }
  peer.sin_family = AF_INET;
  peer.sin_port = htons(static_cast<uint16_t>(port));
  const cli::OwnedFd fd(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
  const timeval patience = {.tv_sec = 10, .tv_usec = 0};
  for (const int option : {SO_RCVTIMEO, SO_SNDTIMEO}) {
    ::setsockopt(fd.get(), SOL_SOCKET, option, &patience, sizeof(patience));
  }
  const std::string request = "GET /metrics HTTP/1.0\r\n\r\n";
  if (::connect(fd.get(), reinterpret_cast<sockaddr*>(&peer), sizeof(peer)) ||
      ::send(fd.get(), request.data(), request.size(), MSG_NOSIGNAL) < 0) {
    return "";
  }
  std::string page;
  std::array<char, 4096> buffer;
  for (;;) {
    const ssize_t bytes = ::recv(fd.get(), buffer.data(), buffer.size(), 0);
    if (bytes <= 0) return bytes == 0 ? page : "";
    page.append(buffer.data(), static_cast<size_t>(bytes));
  }
}

uint64_t MetricOf(const std::string& page, absl::string_view name) {
  for (const absl::string_view line : absl::StrSplit(page, '\n')) {
    const std::pair<absl::string_view, absl::string_view> sample =
        absl::StrSplit(line, ' ');
    double value = 0;
    if (sample.first == name && absl::SimpleAtod(sample.second, &value)) {
      return static_cast<uint64_t>(value);
    }
  }
  return 0;
}

}  // namespace

void StorageWatch::Read(ChaosCluster& cluster) {
  for (int server = 0; server < cluster.servers(); ++server) {
    const std::string page = FetchMetricsPage(cluster.metrics_address(server));
    if (page.empty()) continue;
    by_process_[cluster.process(server).pid()] = {
        .rows_flushed = MetricOf(page, "paramo_flushed_rows"),
        .rows_evicted = MetricOf(page, "paramo_rows_evicted_total"),
        .rows_fetched = MetricOf(page, "paramo_rows_fetched_total"),
        .keys_announced = MetricOf(page, "paramo_announced_keys_total"),
        .merged_bytes = MetricOf(page, "paramo_merged_bytes")};
  }
}

StorageWork StorageWatch::Total(ChaosCluster& cluster) const {
  StorageWork total;
  for (const auto& [pid, work] : by_process_) {
    total.rows_flushed += work.rows_flushed;
    total.rows_evicted += work.rows_evicted;
    total.rows_fetched += work.rows_fetched;
    total.keys_announced += work.keys_announced;
    total.merged_bytes += work.merged_bytes;
  }
  total.checkpoints = cluster.CountLogLines("installed a checkpoint");
  return total;
}

absl::Status CheckExercised(const StorageWork& work, bool expects_checkpoints) {
  for (const auto& [missing, what] :
       {std::pair(work.rows_flushed == 0, "flushed a row"),
        std::pair(work.rows_evicted == 0, "evicted a row"),
        std::pair(work.rows_fetched == 0, "fetched a row"),
        std::pair(work.keys_announced == 0, "protected an announced row"),
        std::pair(work.merged_bytes == 0, "merged runs"),
        std::pair(expects_checkpoints && work.checkpoints == 0,
                  "installed a checkpoint")}) {
    if (!missing) continue;
    return absl::FailedPreconditionError(
        absl::StrCat("--evict: no server ", what, "; try more --faults"));
  }
  return absl::OkStatus();
}

}  // namespace paramo::chaos
