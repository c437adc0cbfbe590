#include "server/service/storage/server_log.h"

#include <pthread.h>

#include <algorithm>
#include <utility>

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
  {
    MutexLock lock(mu_);
    news_.resize(shards_.size());
  }
  for (int i = 0; i < threads_; ++i) {
    tellers_.emplace_back([this] { Tell(); });
  }
  log_->Start(*this);
}

absl::Status ServerLog::Stop() {
  absl::Status stopped = log_->Stop();
  {
    MutexLock lock(mu_);
    stopping_ = true;
    wake_.NotifyAll();
  }
  for (std::thread& teller : tellers_) teller.join();
  tellers_.clear();
  return stopped;
}

absl::Status ServerLog::SyncAndTell(ShardId shard) {
  PARAMO_RETURN_IF_ERROR(log_->SyncAppended());
  MutexLock lock(mu_);
  const News& news = news_[shard];
  while (news.telling || !news.progress.empty()) told_.Wait(mu_);
  return absl::OkStatus();
}

void ServerLog::OnLogged(absl::Span<const LogProgress> progress,
                         Durability level) {
  MutexLock lock(mu_);
  for (const LogProgress& shard : progress) {
    News& news = news_[shard.shard];
    if (!news.progress.empty() && news.progress.back().level == level) {
      news.progress.back().lsn = shard.lsn;  // the newer word says it all
      continue;
    }
    news.progress.push_back({shard.lsn, level});
    if (news.progress.size() > 1 || news.telling) continue;
    ready_.push_back(shard.shard);
    wake_.NotifyOne();
  }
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

void ServerLog::Tell() {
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
  std::vector<Progress> progress;
  {
    MutexLock lock(mu_);
    if (ready_.empty()) return false;
    shard = ready_.front();
    ready_.pop_front();
    news_[shard].telling = true;
    progress = std::exchange(news_[shard].progress, {});
  }
  TellShard(shard, std::move(progress));
  MutexLock lock(mu_);
  news_[shard].telling = false;
  told_.NotifyAll();
  if (!news_[shard].progress.empty()) ready_.push_back(shard);
  return true;
}

void ServerLog::TellShard(ShardId shard, std::vector<Progress> progress) {
  shards_[shard]->PostToReplica(
      [progress = std::move(progress)](Replica& replica, absl::Duration now) {
        for (const Progress& one : progress) {
          replica.OnLogged(one.lsn, one.level, now);
        }
      });
}

}  // namespace paramo
