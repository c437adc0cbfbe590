#include "worker/parallel/stage_channel.h"

#include <utility>

#include "common/base/status.h"
#include "worker/step/client_status.h"

namespace paramo {

StageChannel::StageChannel(std::unique_ptr<Collective> pair)
    : pair_(std::move(pair)), thread_([this] {
        for (Task task = Dequeue(); task.valid(); task = Dequeue()) task();
      }) {}

StageChannel::~StageChannel() {
  {
    MutexLock lock(mu_);
    closed_ = true;
  }
  changed_.NotifyOne();
  thread_.join();
}

StageChannel::Transfer StageChannel::Send(std::vector<float> values) {
  auto send = [this, values = std::move(values)]() mutable
      -> absl::StatusOr<std::vector<float>> {
    const std::vector<float> sent = std::move(values);  // freed on return
    PARAMO_RETURN_IF_ERROR(FromClient(pair_->Send(sent, 1 - pair_->rank())));
    return std::vector<float>();
  };
  return Enqueue(Task(std::move(send)));
}

StageChannel::Transfer StageChannel::Receive(size_t count) {
  return Enqueue(Task([this, count]() -> absl::StatusOr<std::vector<float>> {
    std::vector<float> values(count);
    PARAMO_RETURN_IF_ERROR(
        FromClient(pair_->Receive(values, 1 - pair_->rank())));
    return values;
  }));
}

StageChannel::Transfer StageChannel::Enqueue(Task task) {
  Transfer transfer = task.get_future();
  MutexLock lock(mu_);
  tasks_.push_back(std::move(task));
  changed_.NotifyOne();
  return transfer;
}

StageChannel::Task StageChannel::Dequeue() {
  MutexLock lock(mu_);
  while (tasks_.empty() && !closed_) changed_.Wait(mu_);
  if (tasks_.empty()) return {};
  Task task = std::move(tasks_.front());
  tasks_.pop_front();
  return task;
}

}  // namespace paramo
