// A client with a table whose rows count the gradients of -1 that they get.
#pragma once

#include <memory>
#include <mutex>
#include <numeric>
#include <string>
#include <vector>

#include "paramo/job.h"
#include "tests/integration/cluster/harness.h"

namespace paramo::test {

class CountingClient {
 private:
  std::mutex mu_;
  std::string log_;

 public:
  static constexpr uint32_t kDim = 8;
  static constexpr uint32_t kKeys = 32;

  static std::vector<uint64_t> Keys() {
    std::vector<uint64_t> keys(kKeys);
    std::iota(keys.begin(), keys.end(), 0);
    return keys;
  }
  static std::vector<float> Rows(float value) {
    return std::vector<float>(kKeys * kDim, value);
  }

  explicit CountingClient(
      const TestCluster& servers, const std::string& name = "t",
      std::chrono::milliseconds close_timeout = std::chrono::minutes(1),
      bool callbacks_keep_arrays = false)
      : cluster(Cluster::Connect(
                    {.addresses = servers.coordinator().address(),
                     .log = [this](const std::string& line) { Log(line); },
                     .close_timeout = close_timeout,
                     .callbacks_keep_arrays = callbacks_keep_arrays})
                    .value()),
        table(MakeTable(name)) {}

  Table MakeTable(const std::string& name, uint32_t dim = kDim) const {
    return cluster
        ->CreateTable({.name = name, .dim = dim, .rule = {"sgd", {{"lr", 1}}}})
        .value();
  }
  std::unique_ptr<Job> Join(Sync sync = Sync::kBsp) const {
    cluster
        ->CreateJob({.name = table.name(),
                     .sync = sync,
                     .lease = std::chrono::minutes(1)})
        .value();
    return Job::Join(*cluster, table.name()).value();
  }
  std::vector<float> Pull() const { return table.PullRows(Keys()).value(); }
  std::string log() {
    const std::lock_guard lock(mu_);
    return log_;
  }

  std::unique_ptr<Cluster> cluster;
  Table table;

 private:
  void Log(const std::string& line) {
    const std::lock_guard lock(mu_);
    log_ += line + "\n";
  }
};

}  // namespace paramo::test
