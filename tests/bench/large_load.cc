#include "tests/bench/large_load.h"

#include <algorithm>
#include <chrono>
#include <cmath>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "common/base/status.h"

namespace paramo::bench::large {
namespace {

constexpr size_t kKeysPerPush = 8192;
// The longest that the SDK allows, so that a stall is measured, not an error.
constexpr std::chrono::minutes kCallDeadline(10);
constexpr std::chrono::milliseconds kAbandonWithin(100);

// An odd factor permutes the 64-bit integers and spreads small ones evenly.
uint64_t KeyOfRank(uint64_t rank) { return rank * 0x9E3779B97F4A7C15; }

// `uniform` is in [0, 1). rows^uniform has a density proportional to 1 / x.
uint64_t DrawRank(KeyOrder order, uint64_t rows, double uniform) {
  const auto size = static_cast<double>(rows);
  const double rank = order == KeyOrder::kZipf ? std::pow(size + 1, uniform) - 1
                                               : size * uniform;
  return std::min(static_cast<uint64_t>(rank), rows - 1);
}

}  // namespace

absl::Status FromSdk(const Status& status) {
  if (status.ok()) return absl::OkStatus();
  return {static_cast<absl::StatusCode>(status.code()), status.message()};
}

absl::StatusOr<std::unique_ptr<PushLoad>> PushLoad::Create(
    const std::string& address, const TableShape& shape) {
  std::unique_ptr<PushLoad> self(new PushLoad(shape));
  ConnectOptions options;
  options.addresses = address;
  options.deadline = kCallDeadline;
  auto client = Cluster::Connect(options);
  PARAMO_RETURN_IF_ERROR(FromSdk(client.status()));
  self->client_ = std::move(*client);
  for (uint32_t i = 0; i < shape.tables; ++i) {
    TableSpec spec;
    spec.name = absl::StrCat("large-", i);
    spec.dim = shape.dim;
    spec.rule = {"adagrad", {{"lr", 0.1}}};
    spec.memory_budget = shape.memory_budget / shape.tables;
    const auto table = self->client_->CreateTable(spec);
    PARAMO_RETURN_IF_ERROR(FromSdk(table.status()));
    self->tables_.push_back(*table);
  }
  return self;
}

PushLoad::PushLoad(const TableShape& shape)
    : shape_(shape), gradients_(kKeysPerPush * shape.dim) {
  std::uniform_real_distribution<float> gradient(0.5, 1.5);
  for (float& value : gradients_) value = gradient(random_);
  for (Slot& slot : slots_) slot.keys.resize(kKeysPerPush);
  // Half of the probe is frequent Zipf keys, whose changes are in the log.
  std::uniform_real_distribution<double> uniform;
  for (size_t i = 0; i < KeysPerTable(); ++i) {
    const KeyOrder order = i % 2 == 0 ? KeyOrder::kZipf : KeyOrder::kUniform;
    probe_keys_.push_back(
        KeyOfRank(DrawRank(order, RowsOf(shape.tables - 1), uniform(random_))));
  }
}

PushLoad::~PushLoad() {
  abandoned_ = true;
  if (run_.valid()) run_.wait();
}

void PushLoad::Start(KeyOrder order) {
  draining_ = false;
  run_ = std::async(std::launch::async, [this, order] { return Run(order); });
}

bool PushLoad::Ended() const {
  return run_.wait_for(std::chrono::seconds(0)) == std::future_status::ready;
}

Future<Status> PushLoad::ProbeAsync() {
  const size_t floats = probe_keys_.size() * shape_.dim;
  probed_.assign(floats * tables_.size(), 0);
  std::vector<PullPart> parts;
  parts.reserve(tables_.size());
  for (size_t i = 0; i < tables_.size(); ++i) {
    parts.emplace_back(tables_[i], probe_keys_,
                       std::span(probed_).subspan(i * floats, floats));
  }
  return client_->PullAsync(parts);
}

uint64_t PushLoad::RowsOf(size_t table) const {
  return (shape_.rows + shape_.tables - 1 - table) / shape_.tables;
}

size_t PushLoad::KeysPerTable() const { return kKeysPerPush / shape_.tables; }

absl::StatusOr<std::vector<Answer>> PushLoad::Run(KeyOrder order) {
  const absl::Time start = absl::Now();
  std::vector<Answer> answers;
  uint64_t sent = 0;
  while (!abandoned_) {
    // Even a drained run sends once, so that every run has an answer.
    while (sent < answers.size() + kPushesInFlight &&
           (sent == 0 || !draining_) &&
           Send(order, sent, slots_[sent % kPushesInFlight])) {
      ++sent;
    }
    if (answers.size() == sent) return answers;
    Slot& oldest = slots_[answers.size() % kPushesInFlight];
    if (!oldest.ack.wait_for(kAbandonWithin)) continue;
    PARAMO_RETURN_IF_ERROR(FromSdk(oldest.ack.get().status()));
    const absl::Time now = absl::Now();
    answers.push_back({.at_seconds = absl::ToDoubleSeconds(now - start),
                       .wait_seconds = absl::ToDoubleSeconds(now - oldest.sent),
                       .keys = static_cast<double>(oldest.count)});
  }
  return absl::CancelledError("the pushes were abandoned");
}

bool PushLoad::Send(KeyOrder order, uint64_t number, Slot& slot) {
  const bool fill = order == KeyOrder::kFill;
  const uint64_t first = fill ? number * KeysPerTable() : 0;
  std::uniform_real_distribution<double> uniform;
  std::vector<PushPart> parts;
  slot.count = 0;
  for (size_t table = 0; table < tables_.size(); ++table) {
    const uint64_t rows = RowsOf(table);
    if (first >= rows) continue;
    const size_t count =
        fill ? std::min(KeysPerTable(), rows - first) : KeysPerTable();
    const auto keys = std::span(slot.keys).subspan(slot.count, count);
    for (size_t i = 0; i < count; ++i) {
      keys[i] =
          KeyOfRank(fill ? first + i : DrawRank(order, rows, uniform(random_)));
    }
    parts.emplace_back(tables_[table], keys,
                       std::span(gradients_).first(count * shape_.dim));
    slot.count += count;
  }
  if (parts.empty()) return false;
  slot.sent = absl::Now();
  slot.ack = client_->PushAsync(parts);
  return true;
}

}  // namespace paramo::bench::large
