#include "client/cli/demo/witness.h"

#include <algorithm>
#include <numeric>
#include <utility>

#include "client/cli/commands/table_rows.h"
#include "common/base/status.h"

namespace paramo::cli {
namespace {

// The pause leaves the processors to the demo's job.
constexpr absl::Duration kBetweenPushes = absl::Milliseconds(10);

TableSpec CountingTable() {
  TableSpec spec;
  spec.name = "demo.witness";
  spec.dim = 1;
  spec.rule = {"sgd", {{"lr", 1.0}}};  // a gradient of -1 adds 1
  return spec;
}

std::vector<uint64_t> Keys() {
  std::vector<uint64_t> keys(Witness::kRows);
  std::iota(keys.begin(), keys.end(), 0);
  return keys;
}

}  // namespace

absl::StatusOr<std::unique_ptr<Witness>> Witness::Start(
    const std::string& address, const std::string& tls_dir) {
  ConnectOptions options;
  options.addresses = address;
  options.tls_dir = tls_dir;
  auto cluster = Cluster::Connect(options);
  PARAMO_RETURN_IF_ERROR(FromClient(cluster.status()));
  auto table = (*cluster)->CreateTable(CountingTable());
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  std::unique_ptr<Witness> witness(
      new Witness(*std::move(cluster), *std::move(table)));
  witness->thread_.Start(
      "witness", [self = witness.get()] { return self->Push(); },
      kBetweenPushes);
  return witness;
}

Witness::Witness(std::unique_ptr<Cluster> cluster, Table table)
    : cluster_(std::move(cluster)), table_(std::move(table)), keys_(Keys()) {}

absl::Duration Witness::Push() {
  const Result<PushAck> ack = table_.Push(keys_, std::vector<float>(kRows, -1));
  if (ack.ok()) {
    ++seen_.acked;
  } else if (ack.status().applied() != Applied::kNo) {
    ++seen_.unknown;
  }
  return kBetweenPushes;
}

absl::StatusOr<Testimony> Witness::Finish() {
  thread_.Stop();
  std::vector<float> rows(keys_.size());
  PARAMO_RETURN_IF_ERROR(FromClient(table_.Pull(keys_, rows)));
  const auto [low, high] = std::minmax_element(rows.begin(), rows.end());
  const auto least = static_cast<uint64_t>(*low);
  const auto most = static_cast<uint64_t>(*high);
  Testimony told = seen_;
  told.acked_lost = told.acked - std::min(told.acked, least);
  const uint64_t sent = told.acked + told.unknown;
  told.applied_twice = most - std::min(most, sent);
  return told;
}

}  // namespace paramo::cli
