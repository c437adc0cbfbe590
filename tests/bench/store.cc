// store: what a server does to its disk; but for write-behind, on a thread of
// this process. Floors: the same bytes appended to a file, synced as often; the
// same files read; rows read at random places.
#include "common/base/status.h"
#include "tests/bench/bench.h"
#include "tests/bench/local_floors.h"
#include "tests/bench/store_cases.h"

namespace paramo::bench {
namespace {

constexpr size_t kAppendBytes = 1 << 20;   // a block of the log
constexpr size_t kIngestBytes = 64 << 20;  // a round of write-behind

class Store final : public Bench {
 public:
  void Declare(Config& config) override {
    config.Size("record-bytes", log_.record_bytes, {1, 64 << 20},
                "payload of a log record");
    config.Size("log-bytes", log_.bytes, {1 << 20}, "bytes to log in each run");
    config.Int("store-rows", rows_, {1, 1 << 24},
               "changed rows that an idle server flushes");
    config.Int("cold-rows", cold_rows_, {1, 1 << 24},
               "evicted rows, of which some are fetched back");
  }

  absl::Status Prepare(Lab& lab, Plan& plan, bool smoke) override {
    PARAMO_ASSIGN_OR_RETURN(log_.directory, lab.Directory());
    if (smoke) log_.bytes = 1 << 20;
    if (smoke) rows_ = cold_rows_ = 1000;
    AddAppend(plan, Level::kSynced);
    AddAppend(plan, Level::kWritten);  // last: recovery reads what it left
    const size_t recover = plan.Add(LogRecover(log_));
    plan.Compare(recover, plan.Add(ReadFloor(log_)), Unit::kGigabytes);
    for (const char* rule : {"sgd", "adagrad"}) {
      PARAMO_RETURN_IF_ERROR(AddWriteBehind(lab, plan, rule));
    }

    PARAMO_ASSIGN_OR_RETURN(FetchBack fetch,
                            FetchBackCases(log_.directory, cold_rows_));
    const size_t stored = plan.Add(std::move(fetch.stored));
    const size_t read = plan.Add(std::move(fetch.floor));
    plan.Compare(stored, read, Unit::kRows);
    return absl::OkStatus();
  }

 private:
  void AddAppend(Plan& plan, Level level) {
    auto batch_bytes = std::make_shared<size_t>(0);
    const size_t append = plan.Add(LogAppend(log_, level, batch_bytes));
    const auto sync_bytes = [=] {
      return level == Level::kSynced ? *batch_bytes : 0;
    };
    Subject floor = AppendFloor(log_.directory, kAppendBytes, sync_bytes);
    if (level == Level::kSynced) floor.name = "append + fdatasync";
    plan.Compare(append, plan.Add(std::move(floor)), Unit::kGigabytes);
  }
  absl::Status AddWriteBehind(Lab& lab, Plan& plan, const char* rule) {
    // All rows have been pushed to by then.
    const absl::Duration interval =
        absl::Seconds(1) + absl::Microseconds(rows_);
    PARAMO_ASSIGN_OR_RETURN(Subject behind,
                            WriteBehindCase(lab, rule, rows_, interval));
    Line line;
    line.unit = Unit::kRows;
    line.subject = plan.Add(std::move(behind));
    line.target = AtLeast(1.5e6);
    line.explained_in = "What storing rows costs";
    plan.Compare(line.subject, AddFloor(plan, kIngestBytes), Unit::kGigabytes);
    plan.Show(std::move(line));
    return absl::OkStatus();
  }
  size_t AddFloor(Plan& plan, size_t sync_bytes) {
    Subject floor =
        AppendFloor(log_.directory, kAppendBytes, [=] { return sync_bytes; });
    floor.name = "append + fdatasync";
    return plan.Add(std::move(floor));
  }

  LogSpec log_;
  size_t rows_ = 1'000'000;
  size_t cold_rows_ = 1'000'000;
};

}  // namespace

std::unique_ptr<Bench> MakeStore() { return std::make_unique<Store>(); }

}  // namespace paramo::bench
