// What a pull costs through the C++ client; pull_bench.py is the same in
// Python.
//
//   PARAMO_ADDRESS=... pull_bench ROWS DIM CALLS [IN_FLIGHT]
#include <time.h>

#include <cstdio>
#include <cstdlib>
#include <numeric>
#include <vector>

#include "paramo/cluster.h"

namespace {

double Seconds(clockid_t clock) {
  timespec now;
  ::clock_gettime(clock, &now);
  return static_cast<double>(now.tv_sec) + 1e-9 * now.tv_nsec;
}

int Fail(const paramo::Status& status) {
  std::fprintf(stderr, "%s\n", status.ToString().c_str());
  return 1;
}

}  // namespace

int main(int argc, char** argv) {
  const int in_flight = argc == 5 ? std::atoi(argv[4]) : 1;
  if (argc < 4 || argc > 5 || in_flight < 1) {
    return std::fprintf(stderr, "pull_bench ROWS DIM CALLS [IN_FLIGHT]\n"), 2;
  }
  const size_t rows = std::strtoul(argv[1], nullptr, 10);
  const uint32_t dim = std::strtoul(argv[2], nullptr, 10);
  const int calls = std::atoi(argv[3]);
  auto cluster = paramo::Cluster::Connect();
  if (!cluster.ok()) return Fail(cluster.status());
  paramo::TableSpec spec;
  spec.name = "bench" + std::to_string(dim);
  spec.dim = dim;
  spec.seed = 1;
  auto table = (*cluster)->CreateTable(spec);
  if (!table.ok()) return Fail(table.status());
  std::vector<uint64_t> keys(rows);
  std::iota(keys.begin(), keys.end(), 0);
  std::vector<float> values(rows * dim);
  if (auto ack = table->Push(keys, values); !ack.ok())
    return Fail(ack.status());
  std::vector<std::vector<float>> buffers(in_flight, values);
  std::vector<paramo::Future<paramo::Status>> pulls(in_flight);
  const double cpu = Seconds(CLOCK_PROCESS_CPUTIME_ID);
  const double wall = Seconds(CLOCK_MONOTONIC);
  for (int i = 0; i < calls + in_flight; ++i) {
    auto& pull = pulls[i % in_flight];
    if (pull.valid()) {
      if (auto status = pull.get(); !status.ok()) return Fail(status);
    }
    if (i < calls) pull = table->PullAsync(keys, buffers[i % in_flight]);
  }
  std::printf("C++    %zu x %u: %.1f us per call, %.1f us of CPU\n", rows, dim,
              1e6 * (Seconds(CLOCK_MONOTONIC) - wall) / calls,
              1e6 * (Seconds(CLOCK_PROCESS_CPUTIME_ID) - cpu) / calls);
  return 0;
}
