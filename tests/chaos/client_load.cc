#include "tests/chaos/client_load.h"

#include <algorithm>
#include <array>
#include <atomic>
#include <chrono>
#include <memory>
#include <numeric>
#include <optional>
#include <thread>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "absl/time/time.h"
#include "common/base/check.h"
#include "common/base/daemon.h"
#include "common/base/log.h"
#include "common/base/mutex.h"
#include "common/base/parent_watch.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "tests/chaos/ledger.h"
#include "tests/chaos/oracle.h"

namespace paramo::chaos {
namespace {

constexpr int kInFlight = 8;
constexpr absl::Duration kPauseBetweenConnects = absl::Milliseconds(50);
constexpr absl::Duration kStopGrace = absl::Seconds(60);
// One push in so many gives up early; the others outlast every fault.
constexpr uint64_t kImpatientOneIn = 8;
// Of this many pushes, one also pulls its own row and one the constant tensor.
constexpr uint64_t kReturningOneIn = 8;
constexpr std::chrono::milliseconds kConnectWithin(5'000);
constexpr uint64_t kLargeOneIn = 4;
constexpr uint32_t kWideDim = 256;
constexpr size_t kWideRows = 4096;

struct Tables {
  Table own;
  Table counter;
  Table pairs;
  Tensor constant;
  std::optional<Table> wide;
};

class Load {
 public:
  Load(const LoadOptions& options, LedgerWriter& ledger)
      : options_(options),
        ledger_(ledger),
        rule_(options.rule),
        random_(options.seed) {}

  absl::Status Run();
  void Stop() { stopping_ = true; }

 private:
  // The memory of one push while it is under way.
  struct Push {
    uint64_t number = 0;
    std::array<uint64_t, 1> own, counter;
    std::array<uint64_t, 2> pair;
    std::array<float, 2> gradient;
    std::vector<float> returned;  // its own row, the tensor, or empty
    std::vector<float> wide;      // the rows that a large push pulls
    int wide_least = 0;           // pushes that those rows must have
  };

  bool Connect();
  enum class Room { kYes, kNo, kSessionOver };
  Room LookForRoom();
  void SendOne();
  void AddWideRows(Push& push, std::vector<PushPart>& pushes,
                   std::vector<PullPart>& pulls);
  void CheckWideRows(const Push& push);
  void OnAnswer(const Push& push, const Result<PushAck>& result);
  void Drain();

  const LoadOptions& options_;
  LedgerWriter& ledger_;
  const ScalarRule rule_;
  BitGen random_;
  int unannounced_ = 0;  // pushes
  std::unique_ptr<Cluster> cluster_;
  std::optional<Tables> tables_;
  uint64_t next_ = 0;
  std::vector<uint64_t> wide_keys_;
  std::vector<float> wide_gradients_;
  std::atomic<int> wide_begun_ = 0;
  std::atomic<int> wide_acked_ = 0;
  std::atomic<bool> stopping_{false};  // relaxed would do: a flag on its own

  Mutex mu_;
  CondVar answered_;
  int in_flight_ ABSL_GUARDED_BY(mu_) = 0;
  bool session_over_ ABSL_GUARDED_BY(mu_) = false;
};

bool Load::Connect() {
  ConnectOptions options;
  options.addresses = options_.addresses;
  options.timeout = kConnectWithin;
  options.log = [](const std::string& line) { LogInfo("%s", line); };
  auto cluster = Cluster::Connect(options);
  if (!cluster.ok()) {
    LogWarning("cannot connect: %s", cluster.status().ToString());
    return false;
  }
  auto own = (*cluster)->OpenTable(kOwnTable);
  auto counter = (*cluster)->OpenTable(kCounterTable);
  auto pairs = (*cluster)->OpenTable(kPairTable);
  auto constant = (*cluster)->OpenTensor(kConstantTensor);
  if (!own.ok() || !counter.ok() || !pairs.ok() || !constant.ok()) return false;
  std::optional<Table> wide;
  if (options_.pacing.large_steps) {
    auto made = (*cluster)->CreateTable(
        {.name = kWideTable,
         .dim = kWideDim,
         .rule = {"sgd", {{"lr", 1}}},
         .durability = own->info().spec.durability});
    if (!made.ok()) return false;
    wide = *made;
  }
  cluster_ = *std::move(cluster);
  tables_.emplace(Tables{*own, *counter, *pairs, *constant, wide});
  MutexLock lock(mu_);
  session_over_ = false;
  return true;
}

Load::Room Load::LookForRoom() {
  MutexLock lock(mu_);
  if (session_over_) return Room::kSessionOver;
  return in_flight_ < kInFlight ? Room::kYes : Room::kNo;
}

void Load::SendOne() {
  auto push = std::make_shared<Push>();
  push->number = next_++;
  push->own = {OwnKey(options_.client, push->number)};
  push->counter = {CounterKey(options_.client)};
  const auto [a, b] =
      PairKeys(tables_->pairs.info().id, cluster_->shard_count(),
               options_.client, static_cast<uint32_t>(push->number % kPairs));
  push->pair = {a, b};
  push->gradient.fill(rule_.Gradient(push->number));
  const std::span<const float> one(push->gradient.data(), 1);
  std::vector<PushPart> parts = {
      PushPart(tables_->own, push->own, one),
      PushPart(tables_->counter, push->counter, one),
      PushPart(tables_->pairs, push->pair, push->gradient)};
  // Hints race with the pushes of their keys, and some name unused keys.
  if (++unannounced_ == 8) {
    unannounced_ = 0;
    cluster_->Announce({{{tables_->own, push->own},
                         {tables_->counter, push->pair},
                         {tables_->pairs, push->pair}}},
                       /*keep=*/1);
  }
  PushOptions options;
  const bool impatient = random_.Below(kImpatientOneIn) == 0;
  options.deadline = impatient ? kImpatience : kPatience;
  {
    MutexLock lock(mu_);
    ++in_flight_;
  }
  ledger_.Begin(push->number, impatient);
  std::vector<PullPart> pulls;
  if (push->number % kReturningOneIn == 0) {
    push->returned.assign(1, 0);
    pulls.emplace_back(tables_->own, push->own, push->returned);
  } else if (push->number % kReturningOneIn == 1) {
    push->returned.assign(kConstantFloats, 1);
    pulls.emplace_back(tables_->constant, push->returned);
  }
  if (tables_->wide && push->number % kLargeOneIn == 0) {
    AddWideRows(*push, parts, pulls);
  }
  auto sent = pulls.empty() ? cluster_->PushAsync(parts, options)
                            : cluster_->PushPullAsync(parts, pulls, options);
  std::move(sent).then([this, push](auto result) { OnAnswer(*push, result); });
}

void Load::AddWideRows(Push& push, std::vector<PushPart>& pushes,
                       std::vector<PullPart>& pulls) {
  if (wide_keys_.empty()) {
    wide_keys_.resize(kWideRows);
    std::ranges::iota(wide_keys_, options_.client * kWideRows);
    wide_gradients_.assign(kWideRows * kWideDim, -1);
  }
  push.wide.resize(wide_gradients_.size());
  push.wide_least = wide_acked_ + 1;
  ++wide_begun_;
  pushes.emplace_back(*tables_->wide, wide_keys_, wide_gradients_);
  pulls.emplace_back(*tables_->wide, wide_keys_, push.wide);
}

// No acknowledged push is missing, and none counts twice.
void Load::CheckWideRows(const Push& push) {
  const auto [least, most] = std::ranges::minmax(push.wide);
  PARAMO_CHECK(least >= static_cast<float>(push.wide_least));
  PARAMO_CHECK(most <= static_cast<float>(wide_begun_));
  ++wide_acked_;
}

void Load::OnAnswer(const Push& push, const Result<PushAck>& result) {
  ledger_.End(push.number, OutcomeOf(result.status()));
  if (result.ok() && !push.wide.empty()) CheckWideRows(push);
  // The push has changed its own row from zero; the tensor stays zero.
  const bool is_own_row = push.returned.size() == 1;
  for (const float value : push.returned) {
    PARAMO_CHECK(!result.ok() || (value != 0) == is_own_row);
  }
  if (!result.ok()) LogInfo("%s", result.status().ToString());
  MutexLock lock(mu_);
  --in_flight_;
  if (!result.ok() && EndsSession(result.status())) session_over_ = true;
  answered_.NotifyAll();
}

void Load::Drain() {
  MutexLock lock(mu_);
  while (in_flight_ > 0) answered_.Wait(mu_);
}

absl::Status Load::Run() {
  while (!stopping_) {
    if (!Connect()) {
      absl::SleepFor(kPauseBetweenConnects);
      continue;
    }
    while (!stopping_) {
      absl::SleepFor(options_.pacing.ReadPace());
      const Room room = LookForRoom();
      if (room == Room::kSessionOver) break;
      if (room == Room::kYes) SendOne();
    }
    Drain();
    tables_.reset();
    cluster_.reset();
  }
  return absl::OkStatus();
}

}  // namespace

Outcome OutcomeOf(const Status& status) {
  if (status.ok()) return Outcome::kAcked;
  const Applied applied = status.applied().value_or(Applied::kUnknown);
  if (applied == Applied::kYes) return Outcome::kAcked;
  return applied == Applied::kNo ? Outcome::kFailed : Outcome::kUnknown;
}

bool EndsSession(const Status& status) {
  return status.code() == Code::kFailedPrecondition ||
         status.code() == Code::kDataLoss;
}

TableSpec ChaosTable(const std::string& name, const std::string& durability,
                     const ScalarRule& rule) {
  TableSpec spec;
  spec.name = name;
  spec.dim = 1;
  spec.rule.name = rule.name();
  spec.rule.params = rule.params();
  if (durability == "replicated") spec.durability = Durability::kReplicated;
  if (durability == "synced") spec.durability = Durability::kSynced;
  return spec;
}

absl::Status RunLoad(const LoadOptions& options) {
  StopSignal stop;
  ParentWatch parent(options.parent_fd, kStopGrace,
                     [&stop] { stop.Request(); });
  PARAMO_ASSIGN_OR_RETURN(auto ledger, LedgerWriter::Create(options.ledger));
  Load load(options, *ledger);
  std::thread watching([&] {
    [[maybe_unused]] absl::Status why = stop.Wait();
    load.Stop();
  });
  absl::Status status = load.Run();
  stop.Request();
  watching.join();
  return status;
}

}  // namespace paramo::chaos
