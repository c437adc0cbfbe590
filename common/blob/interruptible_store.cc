#include "common/blob/interruptible_store.h"

#include <algorithm>
#include <chrono>
#include <ctime>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <thread>
#include <type_traits>
#include <utility>
#include <vector>

#include "common/base/mutex.h"
#include "common/base/status.h"

namespace paramo {

class OperationRunner : public std::enable_shared_from_this<OperationRunner> {
 public:
  // `operation` returns a Status or a StatusOr, and owns all that it uses.
  template <typename Operation>
  std::invoke_result_t<Operation> Run(Operation operation) {
    auto result =
        std::make_shared<std::optional<std::invoke_result_t<Operation>>>();
    if (!IsInterrupted() &&
        Await([result, operation] { result->emplace(operation()); })) {
      return std::move(**result);
    }
    return absl::CancelledError("stopped waiting for the snapshot store");
  }

  // Runs and destroys `work` on a new thread. Returns false if it is abandoned.
  bool Await(std::function<void()> work) {
    const auto done = std::make_shared<bool>(false);  // guarded by mu_
    std::thread thread(
        [self = shared_from_this(), done, work = std::move(work)]() mutable {
          std::exchange(work, nullptr)();
          self->Finish(*done);
        });
    const bool finished = WaitFor(*done);
    finished ? thread.join() : thread.detach();
    return finished;
  }

  void Interrupt(absl::Duration grace) {
    MutexLock lock(mu_);
    deadline_ = std::min(deadline_, Now() + grace);
    changed_.NotifyAll();
  }

  absl::Duration LongestWait() {
    MutexLock lock(mu_);
    return waits_.empty() ? absl::ZeroDuration() : Now() - *waits_.begin();
  }

  absl::Duration TakeCpuTime() {
    MutexLock lock(mu_);
    return std::exchange(cpu_time_, absl::ZeroDuration());
  }

 private:
  static absl::Duration Now() {
    return absl::FromChrono(
        std::chrono::steady_clock::now().time_since_epoch());
  }

  bool IsInterrupted() {
    MutexLock lock(mu_);
    return Now() >= deadline_;
  }

  void Finish(bool& done) {
    timespec used{};
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &used);
    MutexLock lock(mu_);
    cpu_time_ += absl::DurationFromTimespec(used);
    done = true;
    changed_.NotifyAll();
  }

  bool WaitFor(const bool& done) {
    MutexLock lock(mu_);
    const auto wait = waits_.insert(Now());
    while (!done && Now() < deadline_) {
      changed_.WaitFor(mu_, std::min(deadline_ - Now(), absl::Hours(1)));
    }
    waits_.erase(wait);
    return done;
  }

  Mutex mu_;
  CondVar changed_;
  absl::Duration deadline_ ABSL_GUARDED_BY(mu_) = absl::InfiniteDuration();
  absl::Duration cpu_time_ ABSL_GUARDED_BY(mu_);
  std::multiset<absl::Duration> waits_ ABSL_GUARDED_BY(mu_);  // their starts
};

namespace {

// Shared by an InterruptibleWriter and its current operation.
struct OpenBlob {
  std::shared_ptr<BlobStore> store;  // must outlive `writer`
  std::unique_ptr<BlobWriter> writer;
  std::string buffer;
};

class InterruptibleWriter final : public BlobWriter {
 public:
  InterruptibleWriter(OperationRunner& runner, std::shared_ptr<OpenBlob> blob)
      : runner_(runner), blob_(std::move(blob)) {}

  // Discarding an uncommitted blob accesses the store too.
  // NOLINTNEXTLINE(bugprone-exception-escape): the runner is shared
  ~InterruptibleWriter() override {
    runner_.Await([blob = std::move(blob_)] {});
  }

  absl::Status Append(absl::string_view bytes) override {
    // An abandoned operation may still be reading the buffer.
    PARAMO_RETURN_IF_ERROR(status_);
    blob_->buffer.assign(bytes.data(), bytes.size());
    status_ = runner_.Run(
        [blob = blob_] { return blob->writer->Append(blob->buffer); });
    return status_;
  }

  absl::Status Commit() override {
    PARAMO_RETURN_IF_ERROR(status_);
    return runner_.Run([blob = blob_] { return blob->writer->Commit(); });
  }

 private:
  OperationRunner& runner_;
  std::shared_ptr<OpenBlob> blob_;
  absl::Status status_;
};

class InterruptibleStore final : public BlobStore {
 public:
  InterruptibleStore(std::shared_ptr<OperationRunner> runner,
                     std::unique_ptr<BlobStore> store,
                     std::function<void()> on_return)
      : runner_(std::move(runner)),
        store_(std::move(store)),
        on_return_(std::move(on_return)) {}

  const std::string& url() const override { return store_->url(); }

  absl::StatusOr<std::unique_ptr<BlobWriter>> Create(
      const std::string& key) override {
    auto blob = std::make_shared<OpenBlob>();
    blob->store = store_;
    auto writer = std::make_unique<InterruptibleWriter>(*runner_, blob);
    PARAMO_RETURN_IF_ERROR(Run([blob = std::move(blob), key]() -> absl::Status {
      PARAMO_ASSIGN_OR_RETURN(blob->writer, blob->store->Create(key));
      return absl::OkStatus();
    }));
    return writer;
  }

  absl::StatusOr<uint64_t> Size(const std::string& key) override {
    return Run([store = store_, key] { return store->Size(key); });
  }

  absl::Status Read(const std::string& key, uint64_t offset,
                    std::span<char> out) override {
    const auto bytes = std::make_shared<std::string>(out.size(), '\0');
    PARAMO_RETURN_IF_ERROR(Run([store = store_, key, offset, bytes] {
      return store->Read(key, offset, std::span(*bytes));
    }));
    bytes->copy(out.data(), out.size());
    return absl::OkStatus();
  }

  absl::StatusOr<std::vector<BlobInfo>> ListAll(
      const std::string& folder) override {
    return Run([store = store_, folder] { return store->ListAll(folder); });
  }

  absl::Status Delete(const std::string& key) override {
    return Run([store = store_, key] { return store->Delete(key); });
  }

  absl::Status DiscardUncommitted(const std::string& folder) override {
    return Run(
        [store = store_, folder] { return store->DiscardUncommitted(folder); });
  }

 private:
  template <typename Operation>
  std::invoke_result_t<Operation> Run(Operation operation) {
    auto result = runner_->Run(std::move(operation));
    on_return_();
    return result;
  }

  const std::shared_ptr<OperationRunner> runner_;
  const std::shared_ptr<BlobStore> store_;  // shared with operations
  const std::function<void()> on_return_;
};

}  // namespace

StoreInterrupter::StoreInterrupter()
    : runner_(std::make_shared<OperationRunner>()) {}

absl::StatusOr<std::unique_ptr<BlobStore>> StoreInterrupter::Open(
    const OpenStore& open, std::function<void()> on_return) const {
  PARAMO_ASSIGN_OR_RETURN(auto store, runner_->Run(open));
  return std::make_unique<InterruptibleStore>(runner_, std::move(store),
                                              std::move(on_return));
}

void StoreInterrupter::Interrupt(absl::Duration grace) const {
  runner_->Interrupt(grace);
}

absl::Duration StoreInterrupter::LongestWait() const {
  return runner_->LongestWait();
}

absl::Duration StoreInterrupter::TakeCpuTime() const {
  return runner_->TakeCpuTime();
}

}  // namespace paramo
