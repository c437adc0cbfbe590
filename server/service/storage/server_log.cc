#include "server/service/storage/server_log.h"

#include <pthread.h>

#include <algorithm>
#include <utility>

#include "absl/types/span.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/base/together.h"
#include "server/shard/shard.h"

namespace paramo {

ServerLog::ServerLog(std::unique_ptr<Log> log, int threads,
                     std::function<void(absl::Status)> on_failed)
    : on_failed_(std::move(on_failed)),
      threads_(threads),
      log_(std::move(log)),
      recovery_(log_->TakeRecovery()) {}

ServerLog::~ServerLog() { Stop().IgnoreError(); }

void ServerLog::Start(std::vector<Shard*> shards) {
  shards_ = std::move(shards);
  expected_ = std::vector<std::atomic<bool>>(shards_.size());
  {
    MutexLock lock(mu_);
    news_.resize(shards_.size());
  }
  for (int i = 0; i < threads_; ++i) {
    tellers_.emplace_back([this] { RunTeller(); });
  }
  log_->Start(*this);
}

absl::Status ServerLog::Stop() {
  absl::Status stopped = log_->Stop();
  {
    MutexLock lock(mu_);
    for (ShardId shard = 0; shard < news_.size(); ++shard) Queue(shard);
    stopping_ = true;
    wake_.NotifyAll();
  }
  for (std::thread& teller : tellers_) teller.join();
  tellers_.clear();
  return stopped;
}

absl::Status ServerLog::SyncAndTell(ShardId shard) {
  PARAMO_RETURN_IF_ERROR(log_->SyncAppended());
  PostTell(shard);
  return absl::OkStatus();
}

void ServerLog::Expect(ShardId shard) {
  if (expected_[shard].load(std::memory_order_relaxed)) return;
  expected_[shard].store(true, std::memory_order_relaxed);
  MutexLock lock(mu_);
  Queue(shard);
}

void ServerLog::StopExpecting(ShardId shard) {
  expected_[shard].store(false, std::memory_order_relaxed);
}

// Taking the reports on the strand keeps their order, whichever thread asks.
void ServerLog::Tell(ShardId shard, Replica& replica, absl::Duration now) {
  Reports reports;
  {
    MutexLock lock(mu_);
    reports.swap(news_[shard].reports);
  }
  for (const Progress& one : reports) replica.OnLogged(one.lsn, one.level, now);
}

void ServerLog::OnLogged(absl::Span<const LogProgress> progress,
                         Durability level) {
  MutexLock lock(mu_);
  for (const LogProgress& shard : progress) {
    Reports& reports = news_[shard.shard].reports;
    if (!reports.empty() && reports.back().level == level) {
      reports.back().lsn = shard.lsn;  // the newer word says it all
    } else {
      reports.push_back({shard.lsn, level});
    }
    if (expected_[shard.shard].load(std::memory_order_relaxed)) {
      Queue(shard.shard);
    }
  }
}

void ServerLog::Queue(ShardId shard) {
  News& news = news_[shard];
  if (news.reports.empty() || std::exchange(news.queued, true)) return;
  ready_.push_back(shard);
  wake_.NotifyOne();
}

void ServerLog::OnLogFailed(const absl::Status& status) {
  {
    MutexLock lock(mu_);
    failure_ = status;
  }
  on_failed_(Annotate(status, "the log"));
}

absl::Status ServerLog::failure() const {
  MutexLock lock(mu_);
  return failure_;
}

void ServerLog::RunTeller() {
  pthread_setname_np(pthread_self(), "commit");
  for (;;) {
    size_t count;
    {
      MutexLock lock(mu_);
      while (ready_.empty() && !stopping_) wake_.Wait(mu_);
      if (ready_.empty()) return;
      count = ready_.size();
    }
    const Together together;  // one message per peer for all acknowledgements
    while (count > 0 && TellNext()) --count;
  }
}

// Returns false if other threads have taken all the shards with news.
bool ServerLog::TellNext() {
  ShardId shard;
  {
    MutexLock lock(mu_);
    if (ready_.empty()) return false;
    shard = ready_.front();
    ready_.pop_front();
    news_[shard].queued = false;
  }
  PostTell(shard);
  return true;
}

void ServerLog::PostTell(ShardId shard) {
  shards_[shard]->PostToReplica(
      [this, shard](Replica& replica, absl::Duration now) {
        Tell(shard, replica, now);
      });
}

}  // namespace paramo
