#include "tests/chaos/bulk_load.h"

#include <numeric>
#include <span>
#include <utility>
#include <vector>

#include "absl/strings/str_format.h"
#include "client/cli/commands/table_rows.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "tests/chaos/client_load.h"

namespace paramo::chaos {
namespace {

constexpr const char* kBulkTable = "chaos-bulk";
constexpr uint32_t kBulkDim = 32;
// A request has 1,024 rows x 32 x 4 B = 128 KiB, four times the budget.
constexpr uint64_t kBulkBudgetBytes = 32 << 10;
constexpr absl::Duration kBulkPace = absl::Milliseconds(200);
constexpr std::array<BulkRequest, 4> kBulkRequests = {
    BulkRequest::kPush, BulkRequest::kAssign, BulkRequest::kDelete,
    BulkRequest::kPull};

// `rows` holds the gradients or values, or receives the pulled rows.
Status Call(const Table& table, BulkRequest request,
            std::span<const uint64_t> keys, std::span<float> rows) {
  switch (request) {
    case BulkRequest::kPush:
      return table.Push(keys, rows).status();
    case BulkRequest::kAssign:
      return table.Assign(keys, rows).status();
    case BulkRequest::kDelete:
      return table.Delete(keys).status();
    case BulkRequest::kPull:
      break;
  }
  return table.Pull(keys, rows);
}

absl::Status CheckRows(const PossibleValues& possible,
                       std::span<const uint64_t> keys,
                       std::span<const float> rows) {
  for (size_t i = 0; i < rows.size(); ++i) {
    const size_t row = i / kBulkDim;
    if (possible.Contains(rows[i]) && rows[i] == rows[row * kBulkDim]) continue;
    return absl::DataLossError(
        absl::StrFormat("row %d of table %s has the value %.9g, which its "
                        "requests do not explain",
                        keys[row], kBulkTable, rows[i]));
  }
  return absl::OkStatus();
}

}  // namespace

BulkLoad::BulkLoad(std::string addresses, uint64_t seed)
    : addresses_(std::move(addresses)), random_(seed) {}

absl::StatusOr<std::unique_ptr<BulkLoad>> BulkLoad::Start(
    const std::string& addresses, const std::string& durability,
    uint64_t seed) {
  ConnectOptions options;
  options.addresses = addresses;
  auto cluster = Cluster::Connect(options);
  PARAMO_RETURN_IF_ERROR(cli::FromClient(cluster.status()));
  TableSpec spec = ChaosTable(kBulkTable, durability, ScalarRule("sgd"));
  spec.dim = kBulkDim;
  spec.memory_budget = kBulkBudgetBytes;
  PARAMO_RETURN_IF_ERROR(
      cli::FromClient((*cluster)->CreateTable(spec).status()));
  std::unique_ptr<BulkLoad> load(new BulkLoad(addresses, seed));
  {
    BulkLoad& self = *load;
    MutexLock turn(self.turn_);
    PARAMO_RETURN_IF_ERROR(self.SendToAll(BulkRequest::kAssign));
  }
  load->thread_ = std::thread(&BulkLoad::Loop, load.get());
  return load;
}

void BulkLoad::Stop() {
  if (!thread_.joinable()) return;
  stopping_.Notify();
  thread_.join();
}

absl::Status BulkLoad::SendEachToEvictedRows(
    const std::function<absl::Status()>& await_eviction) {
  MutexLock turn(turn_);
  PARAMO_RETURN_IF_ERROR(SendToAll(BulkRequest::kAssign));
  PARAMO_RETURN_IF_ERROR(await_eviction());
  size_t quarter = random_.Below(kQuarters);
  for (const BulkRequest request : kBulkRequests) {
    PARAMO_RETURN_IF_ERROR(Send(request, quarter++ % kQuarters));
  }
  return SendToAll(BulkRequest::kPull);
}

absl::Status BulkLoad::PullAll() {
  MutexLock turn(turn_);
  return SendToAll(BulkRequest::kPull);
}

History BulkLoad::history() const {
  MutexLock lock(mu_);
  return history_;
}

absl::Status BulkLoad::status() const {
  MutexLock lock(mu_);
  return status_;
}

void BulkLoad::Loop() {
  while (!stopping_.WaitForNotificationWithTimeout(kBulkPace)) {
    MutexLock turn(turn_);
    const BulkRequest request =
        kBulkRequests[random_.Below(kBulkRequests.size())];
    const absl::Status sent = Send(request, random_.Below(kQuarters));
    if (!sent.ok()) LogWarning("%s", ToString(sent));
  }
}

absl::Status BulkLoad::Connect() {
  ConnectOptions options;
  options.addresses = addresses_;
  options.deadline = kPatience;
  auto cluster = Cluster::Connect(options);
  PARAMO_RETURN_IF_ERROR(cli::FromClient(cluster.status()));
  auto table = (*cluster)->OpenTable(kBulkTable);
  PARAMO_RETURN_IF_ERROR(cli::FromClient(table.status()));
  cluster_ = *std::move(cluster);
  table_ = *table;
  return absl::OkStatus();
}

absl::Status BulkLoad::SendToAll(BulkRequest request) {
  for (size_t quarter = 0; quarter < kQuarters; ++quarter) {
    PARAMO_RETURN_IF_ERROR(Send(request, quarter));
  }
  return absl::OkStatus();
}

absl::Status BulkLoad::Send(BulkRequest request, size_t quarter) {
  if (!table_.has_value()) PARAMO_RETURN_IF_ERROR(Connect());
  std::vector<uint64_t> keys(kBulkRows / kQuarters);
  std::iota(keys.begin(), keys.end(), quarter * keys.size());
  // Far apart, so that an older value does not pass for a newer one, and below
  // 2^24, so that pushes add exactly.
  const auto assigned = static_cast<float>(random_.Below(1 << 23));
  std::vector<float> rows(keys.size() * kBulkDim,
                          request == BulkRequest::kAssign ? assigned : -1);
  {
    MutexLock lock(mu_);
    history_.push_back({.begin_ns = MonotonicNanos()});
  }
  cluster_->Announce({{{*table_, keys}}}, /*keep=*/1);
  const Status status = Call(*table_, request, keys, rows);
  const Outcome outcome = OutcomeOf(status);
  model_[quarter].Apply(request, assigned, outcome);
  if (EndsSession(status)) table_.reset();
  MutexLock lock(mu_);
  history_.back().end_ns = MonotonicNanos();
  history_.back().outcome = outcome;
  if (status.ok() && request == BulkRequest::kPull) {
    status_.Update(CheckRows(model_[quarter], keys, rows));
  }
  return cli::FromClient(status);
}

}  // namespace paramo::chaos
