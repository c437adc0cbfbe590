#include "paramo/batch_feed.h"

#include <algorithm>
#include <deque>
#include <thread>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "client/core/job/peer_wait.h"
#include "client/core/lifetime/caller.h"
#include "common/base/limits.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"

namespace paramo {
namespace {

// Without rounds, at most this much training is repeated after a crash.
constexpr absl::Duration kReportEvery = absl::Milliseconds(250);
constexpr absl::Duration kReportTimeout = absl::Seconds(1);
constexpr absl::Duration kAwaitPoll = absl::Milliseconds(50);
constexpr absl::Duration kRetryMin = absl::Milliseconds(10);
constexpr absl::Duration kRetryMax = absl::Milliseconds(500);

// The lease being read and those ahead of it.
constexpr size_t kUnreadLeases = kDataShardLeasesAhead + 1;

uint64_t DivideUp(uint64_t a, uint64_t b) {
  return b == 0 ? 0 : (a + b - 1) / b;
}

struct Lease {
  uint64_t data_shard = 0;
  uint32_t batches = 0;
  uint32_t handed_out = 0;
  uint32_t finished = 0;
  uint64_t end_clock = 0;  // as in DataPosition

  bool unread() const { return handed_out < batches; }
  bool in_use() const { return finished < handed_out; }
  bool complete() const { return finished == batches; }
};

}  // namespace

class BatchFeed::Impl {
 public:
  explicit Impl(Options options)
      : options_(std::move(options)),
        batches_per_epoch_(
            DivideUp(options_.spec.examples, options_.spec.batch)),
        shards_per_epoch_(
            DivideUp(batches_per_epoch_, options_.spec.batches_per_data_shard)),
        thread_([this] { Run(); }) {}

  ~Impl() {
    Close();
    thread_.join();
  }

  Result<Item> Next(uint64_t clock, absl::Duration patience) {
    const absl::Duration start = time_.Now();
    std::string line;
    {
      MutexLock lock(mu_);
      changed_.NotifyAll();  // on behalf of FinishBatch too
      while (true) {
        if (!error_.ok()) return error_;
        const Item item = TakeItem(clock);
        if (item.state != State::kNotYet) {
          wait_.Reset();
          return item;
        }
        const absl::Duration left = start + patience - time_.Now();
        if (left <= absl::ZeroDuration()) break;
        changed_.WaitFor(mu_, left);
      }
      line = wait_.Continue(time_.Now(), options_.spec.name, awaited_);
      if (wait_.elapsed() >= absl::FromChrono(options_.timeout)) {
        wait_.Reset();
        return Status(Code::kDeadlineExceeded,
                      absl::StrCat("job ", options_.spec.name,
                                   " timed out waiting for ", awaited_),
                      client::kJobTimeoutHint);
      }
    }
    if (!line.empty() && options_.log) options_.log(line);
    return Item();
  }

  std::vector<BatchRef> Upcoming(size_t count) {
    MutexLock lock(mu_);
    std::vector<BatchRef> batches;
    for (const Lease& lease : leases_) {
      for (uint32_t batch = lease.handed_out;
           batch < lease.batches && batches.size() < count; ++batch) {
        batches.push_back({lease.data_shard, batch});
      }
    }
    return batches;
  }

  // Does not wake the thread: the following Next does, so that one request
  // reports both this batch and the next one's step.
  void FinishBatch() {
    MutexLock lock(mu_);
    const auto lease = std::ranges::find_if(leases_, &Lease::in_use);
    if (lease == leases_.end()) return;
    ++lease->finished;
    ++version_;
    if (!lease->complete()) return;
    clock_ = std::max(clock_, lease->end_clock);
    urgent_version_ = version_;
  }

  void BeforeStepEnds(uint64_t clock) {
    MutexLock lock(mu_);
    const auto lease = std::find_if(leases_.rbegin(), leases_.rend(),
                                    std::mem_fn(&Lease::in_use));
    if (lease == leases_.rend()) return;
    Schedule(*lease, clock);
    if (DropsLateSteps()) {
      clock_ = std::max(clock_, clock + 1);
      ++version_;
      // Only near the end of the data can a peer be without any.
      if (lease->data_shard + (kUnreadLeases + 1) * options_.spec.workers >=
          DataShards()) {
        RequestReport();
      }
    } else if (options_.spec.sync.has_rounds()) {
      AwaitReport(schedule_version_);
    }
  }

  void Close() {
    MutexLock lock(mu_);
    RequestReport();
    AwaitReport(version_);
    if (error_.ok())
      error_ =
          Status(Code::kFailedPrecondition, "this worker has left its job");
    changed_.NotifyAll();
  }

 private:
  uint64_t DataShards() const {
    return shards_per_epoch_ * options_.spec.epochs;
  }

  bool DropsLateSteps() const {
    const Sync& sync = options_.spec.sync;
    return sync.kind == Sync::kRound || sync.backup_workers > 0;
  }

  Item TakeItem(uint64_t clock) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_) {
    Item item;
    if (auto lease = std::ranges::find_if(leases_, &Lease::unread);
        lease != leases_.end()) {
      item.state = State::kBatch;
      item.batch = {lease->data_shard, lease->handed_out++};
      Schedule(*lease, clock);
      lease = std::ranges::find_if(leases_, &Lease::unread);
      if (lease != leases_.end())
        item.following = BatchRef{lease->data_shard, lease->handed_out};
    } else if (std::ranges::any_of(leases_, &Lease::in_use)) {
      item.state = State::kUnfinished;
    } else if (!leases_.empty()) {
      item.state = State::kNotYet;  // the response may bring new leases
    } else if (options_.spec.sync.kind != Sync::kAsync && peer_clock_ > clock) {
      item.state = State::kSkip;
      item.skip_to = std::min(peer_clock_, clock + kRoundsAheadMax / 2);
    } else if (exhausted_) {
      item.state = State::kEnd;
    }
    return item;
  }

  // Records that the lease's newest batch is part of step `clock`.
  void Schedule(Lease& lease, uint64_t clock)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_) {
    const uint64_t end_clock = clock + 1 + lease.batches - lease.handed_out;
    if (end_clock <= lease.end_clock) return;
    lease.end_clock = end_clock;
    // Where a round may close without this worker, peers must not skip ahead
    // of it: their empty steps would displace its batches.
    if (!DropsLateSteps()) clock_ = std::max(clock_, end_clock);
    schedule_version_ = ++version_;
    RequestReport();
  }

  void RequestReport() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_) {
    urgent_version_ = version_;
    changed_.NotifyAll();
  }

  // Releases the lock while it asks Options::awaits_report.
  void AwaitReport(uint64_t version) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_) {
    const absl::Duration start = time_.Now();
    while (reported_version_ < version && error_.ok()) {
      const absl::Duration waited = time_.Now() - start;
      if (waited >= kReportTimeout) reachable_ = false;
      if (!reachable_) {
        mu_.Unlock();
        const bool goes_on =
            options_.awaits_report &&
            options_.awaits_report(absl::ToChronoMilliseconds(waited));
        mu_.Lock();
        if (!goes_on || reported_version_ >= version) return;
      }
      changed_.WaitFor(mu_, kAwaitPoll);
    }
  }

  size_t MissingLeases() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_) {
    const auto unread =
        static_cast<size_t>(std::ranges::count_if(leases_, &Lease::unread));
    return exhausted_ ? 0 : kUnreadLeases - std::min(kUnreadLeases, unread);
  }

  void Run() {
    MutexLock lock(mu_);
    while (error_.ok() && !(exhausted_ && leases_.empty())) {
      const absl::Duration pause = Exchange();
      changed_.NotifyAll();
      WaitUntilDue(pause);
    }
  }

  // Releases the lock for one request. Returns the pause before a request that
  // has nothing urgent to report.
  absl::Duration Exchange() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_) {
    std::vector<DataPosition> held;
    size_t want = MissingLeases();
    for (const Lease& lease : leases_) {
      held.push_back({lease.data_shard, lease.finished, lease.complete(),
                      lease.end_clock});
      if (!lease.complete()) ++want;
    }
    const uint64_t version = version_;
    const uint64_t clock = clock_;
    mu_.Unlock();
    const Result<DataLeases> response = options_.lease(
        held,
        static_cast<uint32_t>(std::min<size_t>(want, kDataShardLeasesMax)),
        clock);
    mu_.Lock();

    reachable_ = response.ok();
    if (!response.ok()) {
      const Code code = response.status().code();
      if (code != Code::kUnavailable && code != Code::kDeadlineExceeded)
        error_ = response.status();
      awaited_ =
          absl::StrCat("the coordinator (", response.status().message(), ")");
      return kReportEvery;
    }
    reported_version_ = version;
    for (const DataPosition& position : held) {
      if (!position.finished) continue;
      leases_.erase(
          std::ranges::find(leases_, position.data_shard, &Lease::data_shard));
    }
    for (const DataPosition& position : response->leases) AddLease(position);
    exhausted_ = response->exhausted;
    peer_clock_ = response->clock;
    awaited_ = response->awaited.empty() ? "data" : response->awaited;
    return std::clamp(absl::FromChrono(response->retry_after), kRetryMin,
                      kRetryMax);
  }

  void AddLease(const DataPosition& position)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_) {
    const uint64_t shard = position.data_shard;
    if (std::ranges::contains(leases_, shard, &Lease::data_shard)) return;
    const uint64_t size = options_.spec.batches_per_data_shard;
    const uint64_t batches =
        shard < DataShards()
            ? std::min(size,
                       batches_per_epoch_ - shard % shards_per_epoch_ * size)
            : 0;
    if (batches == 0 || position.batches_done > batches) {
      error_ = Status(Code::kInternal,
                      absl::StrCat("the coordinator leased data shard ", shard,
                                   " from batch ", position.batches_done,
                                   ", which the job does not have"),
                      "give all workers the same job specification");
      return;
    }
    leases_.push_back({shard, static_cast<uint32_t>(batches),
                       position.batches_done, position.batches_done});
    if (leases_.back().complete()) urgent_version_ = ++version_;
  }

  void WaitUntilDue(absl::Duration pause) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_) {
    const absl::Duration start = time_.Now();
    while (error_.ok() &&
           !(reachable_ && urgent_version_ > reported_version_)) {
      const bool needs_leases = MissingLeases() > 0;
      const absl::Duration left =
          start + (needs_leases ? pause : kReportEvery) - time_.Now();
      const bool elapsed = left <= absl::ZeroDuration();
      if (elapsed && (needs_leases || version_ > reported_version_)) return;
      changed_.WaitFor(mu_, elapsed ? kReportEvery : left);
    }
  }

  const Options options_;
  const uint64_t batches_per_epoch_;
  const uint64_t shards_per_epoch_;
  const SteadyClock time_;

  Mutex mu_;
  CondVar changed_;
  std::deque<Lease> leases_ ABSL_GUARDED_BY(mu_);  // in reading order
  uint64_t clock_ ABSL_GUARDED_BY(mu_) = 0;        // that idle peers must reach
  Status error_ ABSL_GUARDED_BY(mu_);
  client::WaitTimer wait_ ABSL_GUARDED_BY(mu_);

  // Every change that the coordinator should learn of increments version_.
  uint64_t version_ ABSL_GUARDED_BY(mu_) = 0;
  uint64_t schedule_version_ ABSL_GUARDED_BY(mu_) = 0;
  uint64_t urgent_version_ ABSL_GUARDED_BY(mu_) = 0;
  uint64_t reported_version_ ABSL_GUARDED_BY(mu_) = 0;

  // From the last request.
  bool reachable_ ABSL_GUARDED_BY(mu_) = true;
  bool exhausted_ ABSL_GUARDED_BY(mu_) = false;
  uint64_t peer_clock_ ABSL_GUARDED_BY(mu_) = 0;
  std::string awaited_ ABSL_GUARDED_BY(mu_) = "the coordinator";

  std::thread thread_;
};

BatchFeed::BatchFeed(Options options)
    : impl_(std::make_unique<Impl>(std::move(options))) {}
BatchFeed::~BatchFeed() = default;

Result<BatchFeed::Item> BatchFeed::Next(uint64_t clock,
                                        std::chrono::milliseconds patience) {
  if (Status bad = client::CheckMayBlock(); !bad.ok()) return bad;
  return impl_->Next(clock, absl::FromChrono(patience));
}
std::vector<BatchFeed::BatchRef> BatchFeed::Upcoming(size_t count) const {
  return impl_->Upcoming(count);
}
void BatchFeed::FinishBatch() { impl_->FinishBatch(); }
void BatchFeed::BeforeStepEnds(uint64_t clock) { impl_->BeforeStepEnds(clock); }
void BatchFeed::Close() { impl_->Close(); }

}  // namespace paramo
