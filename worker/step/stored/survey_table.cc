#include "worker/step/stored/survey_table.h"

#include <functional>
#include <optional>
#include <utility>
#include <vector>

#include "absl/time/clock.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "common/routing/record_table.h"
#include "paramo/records.h"
#include "worker/step/client_status.h"
#include "worker/step/peer_wait_log.h"
#include "worker/step/stored/table_rows.h"

namespace paramo {
namespace {

constexpr size_t kJobNameBytes = 120;
constexpr uint32_t kReleasedSurveyDim = 1024;
constexpr absl::Duration kPoll = absl::Milliseconds(50);

std::string TableNameOf(const std::string& job) {
  return job.substr(0, kJobNameBytes) + ".survey";
}

// The records of a job, as one of its workers sees them. They are only a cache,
// so a dropped table is no error. Workers that write the same slot at once
// write the same bytes.
class SurveyRecords {
 public:
  struct Lookup {
    std::optional<std::string> record;
    bool shared = false;  // other workers can still publish the record
  };

  static absl::StatusOr<SurveyRecords> Open(Cluster& cluster, const Job& job,
                                            sdk::Durability durability) {
    SurveyRecords records(cluster, job, durability);
    PARAMO_RETURN_IF_ERROR(
        FromClient(records.mailbox_.Write(records.OpenedSlot(), "")));
    return records;
  }

  absl::Status Put(SurveyTopic topic, size_t share,
                   const std::string& record) const {
    // A write would create a dropped table again.
    const auto opened = mailbox_.Read({OpenedSlot()});
    if (!opened.ok() || opened->empty()) return FromClient(opened.status());
    return FromClient(
        mailbox_.Write(SlotOf(static_cast<uint64_t>(topic), share), record));
  }

  absl::StatusOr<Lookup> Find(SurveyTopic topic, size_t share) const {
    Lookup lookup;
    const uint64_t slot = SlotOf(static_cast<uint64_t>(topic), share);
    auto found = mailbox_.Read({slot, OpenedSlot()});
    PARAMO_RETURN_IF_ERROR(FromClient(found.status()));
    if (found->contains(slot)) lookup.record = std::move(found->at(slot));
    lookup.shared = found->contains(OpenedSlot());
    return lookup;
  }

  absl::StatusOr<std::optional<std::string>> Get(SurveyTopic topic,
                                                 size_t share) const {
    PARAMO_ASSIGN_OR_RETURN(Lookup lookup, Find(topic, share));
    return std::move(lookup.record);
  }

 private:
  static constexpr int kShareBits = 12;
  static constexpr int kTopicBits = 3;
  static constexpr uint64_t kOpenedTopic = 7;
  static_assert(kWorkersPerJobMax <= 1 << kShareBits);

  SurveyRecords(Cluster& cluster, const Job& job, sdk::Durability durability)
      : mailbox_(cluster, TableNameOf(job.spec().name), {}, durability),
        job_(HashBytes64(job.spec().definition.data(),
                         job.spec().definition.size())),
        rank_(job.rank()) {}

  uint64_t SlotOf(uint64_t topic, uint64_t share) const {
    // A topic may exceed kTopicBits, because a table has only one job.
    const uint64_t area = (job_ << kTopicBits) + topic;
    return (area << kShareBits | share) % kMailboxSlots;
  }
  // Written by Open, so it is empty if the table has been dropped since.
  uint64_t OpenedSlot() const { return SlotOf(kOpenedTopic, rank_); }

  Mailbox mailbox_;
  uint64_t job_;  // a hash of its definition
  uint64_t rank_;
};

absl::StatusOr<std::vector<std::string>> Gather(
    const SurveyRecords& records, Job& job, const std::atomic<bool>& stop,
    SurveyTopic topic, const SurveyExchange::Compute& compute) {
  std::vector<std::string> all(job.spec().workers);
  const auto find = [&](size_t share) -> absl::StatusOr<TaskState> {
    PARAMO_ASSIGN_OR_RETURN(auto lookup, records.Find(topic, share));
    if (!lookup.record.has_value()) {
      return lookup.shared ? TaskState::kOpen : TaskState::kUnshared;
    }
    all[share] = *std::move(lookup.record);
    return TaskState::kDone;
  };
  const auto run = [&](size_t share) -> absl::Status {
    PARAMO_ASSIGN_OR_RETURN(all[share], compute(share));
    return records.Put(topic, share, all[share]);
  };
  PARAMO_RETURN_IF_ERROR(RunSharedTasks(job, stop, {"read share", find, run}));
  return all;
}

bool IsReleasedSurvey(const Table& table) {
  return table.dim() == kReleasedSurveyDim;
}

// Any other table of that name is a user's.
bool IsSurvey(const Table& table) {
  return IsReleasedSurvey(table) ||
         IsMailbox(table.dim(), table.info().spec.seed);
}

absl::Status DropSurveyIf(Cluster& cluster, const std::string& job,
                          bool (*matches)(const Table&)) {
  const Result<Table> table = cluster.OpenTable(TableNameOf(job));
  if (table.status().code() == Code::kNotFound) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  return matches(*table) ? DropIfPresent(cluster, table->name())
                         : absl::OkStatus();
}

}  // namespace

absl::Status AwaitJobStart(Job& job, const std::atomic<bool>& stop) {
  const SteadyClock clock;
  PeerWaitLog log(job.spec().name, clock);
  while (true) {
    PARAMO_RETURN_IF_ERROR(CheckMember(job, stop));
    Result<JobReport> report = job.Describe();
    PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
    if (report->phase != JobPhase::kWaiting) return absl::OkStatus();
    log.Note(/*cause=*/"", [&report] { return report; });
    absl::SleepFor(kPoll);
  }
}

absl::StatusOr<SurveyExchange> OpenSurveyTable(Cluster& cluster, Job& job,
                                               sdk::Durability durability,
                                               const std::atomic<bool>& stop) {
  // The job's creator drops an old table before it joins.
  PARAMO_RETURN_IF_ERROR(AwaitJobStart(job, stop));
  PARAMO_ASSIGN_OR_RETURN(const SurveyRecords records,
                          SurveyRecords::Open(cluster, job, durability));
  return SurveyExchange{
      [records, &job, &stop](SurveyTopic topic, const auto& compute) {
        return Gather(records, job, stop, topic, compute);
      },
      std::bind_front(&SurveyRecords::Put, records),
      std::bind_front(&SurveyRecords::Get, records),
      [&job, &stop] { return CheckMember(job, stop); }};
}

absl::Status DropSurveyTable(Cluster& cluster, const std::string& job) {
  return DropSurveyIf(cluster, job, IsSurvey);
}

absl::Status DropReleasedSurveyTable(Cluster& cluster, const std::string& job) {
  return DropSurveyIf(cluster, job, IsReleasedSurvey);
}

}  // namespace paramo
