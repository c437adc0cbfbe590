#include "common/threads/threads.h"

#include <algorithm>
#include <atomic>

#include "common/base/mutex.h"
#include "common/base/worker_pool.h"

namespace paramo {
namespace {

// One call of ForEach. A thread of the pool may reach the loop after that call
// has returned. That thread finds no piece, and so does not use `work_`.
class SharedLoop {
 public:
  SharedLoop(size_t pieces, absl::FunctionRef<void(size_t)> work)
      : pieces_(pieces), work_(work) {}

  size_t TakePiece() { return next_++; }

  void RunPieces(size_t first) {
    size_t count = 0;
    for (size_t piece = first; piece < pieces_; piece = TakePiece(), ++count) {
      work_(piece);
    }
    const MutexLock lock(mu_);
    finished_ += count;
    if (finished_ == pieces_) all_finished_.NotifyOne();
  }

  void Wait() {
    const MutexLock lock(mu_);
    while (finished_ < pieces_) all_finished_.Wait(mu_);
  }

 private:
  const size_t pieces_;
  const absl::FunctionRef<void(size_t)> work_;
  std::atomic<size_t> next_ = 0;  // hands out indices, and orders no data

  Mutex mu_;
  CondVar all_finished_;
  size_t finished_ ABSL_GUARDED_BY(mu_) = 0;
};

}  // namespace

Threads::Threads(size_t count)
    : count_(count),
      pool_(std::make_shared<WorkerPool>("compute", count - 1)) {}

void Threads::ForEach(size_t pieces,
                      absl::FunctionRef<void(size_t)> work) const {
  const size_t threads = std::min(pieces, count_);
  if (threads <= 1) {
    for (size_t piece = 0; piece < pieces; ++piece) work(piece);
    return;
  }
  // Shared by this call and the pool's queue.
  const auto loop = std::make_shared<SharedLoop>(pieces, work);
  const size_t first = loop->TakePiece();
  for (size_t i = 1; i < threads; ++i) {
    pool_->Run([loop] { loop->RunPieces(loop->TakePiece()); });
  }
  loop->RunPieces(first);
  loop->Wait();
}

void Threads::ForRanges(size_t items, size_t length,
                        absl::FunctionRef<void(size_t, size_t)> work) const {
  ForEach((items + length - 1) / length, [&](size_t piece) {
    work(piece * length, std::min(items, (piece + 1) * length));
  });
}

}  // namespace paramo
