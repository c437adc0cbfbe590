#include "tests/chaos/counting_job.h"

#include <algorithm>
#include <fstream>
#include <iterator>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "common/base/status.h"

namespace paramo::chaos {
namespace {

constexpr int kJobExamples = 600;  // 100 rounds
constexpr int kJobBatch = 6;       // a worker's step reaches up to 4 shards

void WriteExamples(const std::string& path, int count) {
  std::ofstream file(path);
  file << "user,clicked\n";
  for (int i = 0; i < count; ++i) file << 'u' << i << ',' << i % 2 << '\n';
}

}  // namespace

CountingJob::CountingJob(cli::Workplace& workplace, std::string address,
                         std::string name, const std::string& sync)
    : workplace_(workplace),
      address_(std::move(address)),
      name_(std::move(name)) {
  WriteExamples(PathOf(".csv"), kJobExamples);
  WriteExamples(PathOf(".test.csv"), kJobBatch);
  std::ofstream(PathOf(".yaml"))
      << "job: " << name_ << "\nworkers: " << kWorkers << "\nsync: " << sync
      << "\nepochs: 1\ndata:\n  format: csv\n  file: " << PathOf(".csv")
      << "\n  test_file: " << PathOf(".test.csv")
      << "\n  label: clicked\n  categorical: [user]\n  global_batch: "
      << kJobBatch
      << "\nmodel: {kind: logistic}\noptimizer: {rule: sgd, lr: 0.1}\n";
}

absl::Status CountingJob::Start() {
  for (const auto& worker : workers_) workplace_.Forget(*worker);
  workers_.clear();
  for (int i = 0; i < kWorkers; ++i) {
    const std::string suffix = absl::StrCat("-worker-", ++starts_);
    PARAMO_ASSIGN_OR_RETURN(
        workers_.emplace_back(),
        workplace_.Start(name_ + suffix, "paramo-worker",
                         {"--job", PathOf(".yaml"), "--address", address_},
                         PathOf(suffix + ".log")));
  }
  return absl::OkStatus();
}

bool CountingJob::HasEnded() {
  return std::ranges::none_of(workers_, &cli::Process::Running);
}

bool CountingJob::HasSucceeded() const {
  return std::ranges::all_of(workers_, &cli::Process::succeeded);
}

int CountingJob::CountLogsWith(const std::string& text) const {
  int count = 0;
  for (const auto& worker : workers_) {
    std::ifstream file(worker->log_file());
    const std::string log(std::istreambuf_iterator<char>(file), {});
    count += absl::StrContains(log, text) ? 1 : 0;
  }
  return count;
}

std::string CountingJob::LogTails() const {
  std::string tails;
  for (const auto& worker : workers_) {
    absl::StrAppend(&tails, "\n", worker->name(), ":\n",
                    cli::LogTail(worker->log_file()));
  }
  return tails;
}

absl::Status CountingJob::CheckCounts(Cluster& cluster) const {
  const Result<Table> table = cluster.OpenTable(name_ + ".weight");
  if (!table.ok()) return absl::UnavailableError(table.status().ToString());
  RowScanner scanner = table->Scan();
  int64_t once = 0;
  int64_t several = 0;
  for (RowBatch batch;;) {
    const Result<bool> more = scanner.Next(batch);
    if (!more.ok()) return absl::UnavailableError(more.status().ToString());
    if (!*more) break;
    for (const RowCounters& row : batch.counters) {
      ++(row.count == 1 ? once : several);
    }
  }
  if (once == kJobExamples && several == 0) return absl::OkStatus();
  return absl::InternalError(
      absl::StrCat("of the ", kJobExamples, " examples of job ", name_, ", ",
                   kJobExamples - once - several, " have no gradient and ",
                   several, " have several", LogTails()));
}

std::string CountingJob::PathOf(const std::string& suffix) const {
  return absl::StrCat(workplace_.directory(), "/", name_, suffix);
}

}  // namespace paramo::chaos
