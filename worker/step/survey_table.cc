#include "worker/step/survey_table.h"

#include <algorithm>
#include <numeric>
#include <optional>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "worker/step/client_status.h"

namespace paramo {
namespace {

// A float holds three bytes as an integer, which is exact and finite.
constexpr uint32_t kRowFloats = 1024;
constexpr size_t kRowBytes = size_t{3} * kRowFloats;
constexpr size_t kCallBytes = 1024 * kRowBytes;
constexpr size_t kJobNameBytes = 120;
constexpr absl::Duration kPoll = absl::Milliseconds(50);
constexpr int kPollsPerMessage = 200;

// Row 0 of a record. It is written after the rows of the record's bytes.
struct Header {
  uint64_t job = 0;  // a hash of its definition
  uint64_t bytes = 0;
  uint64_t checksum = 0;
};

std::string TableNameOf(const std::string& job) {
  return job.substr(0, kJobNameBytes) + ".survey";
}

uint64_t KeyOf(SurveyTopic topic, uint64_t share) {
  return static_cast<uint64_t>(topic) << 56 | share << 32;
}

std::vector<uint64_t> KeysFor(uint64_t first, size_t bytes) {
  std::vector<uint64_t> keys((bytes + kRowBytes - 1) / kRowBytes);
  std::iota(keys.begin(), keys.end(), first);
  return keys;
}

absl::Status WriteRows(const Table& table, uint64_t key, const void* data,
                       size_t size) {
  for (size_t done = 0; done < size; done += kCallBytes) {
    const auto* bytes = static_cast<const uint8_t*>(data) + done;
    const size_t count = std::min(kCallBytes, size - done);
    const std::vector<uint64_t> keys = KeysFor(key + done / kRowBytes, count);
    std::vector<float> rows(keys.size() * kRowFloats);
    for (size_t i = 0; i < count; ++i) {
      rows[i / 3] += static_cast<float>(bytes[i] << i % 3 * 8);
    }
    PARAMO_RETURN_IF_ERROR(FromClient(table.Assign(keys, rows).status()));
  }
  return absl::OkStatus();
}

absl::Status ReadRows(const Table& table, uint64_t key, void* data,
                      size_t size) {
  for (size_t done = 0; done < size; done += kCallBytes) {
    auto* bytes = static_cast<uint8_t*>(data) + done;
    const size_t count = std::min(kCallBytes, size - done);
    const std::vector<uint64_t> keys = KeysFor(key + done / kRowBytes, count);
    std::vector<float> rows(keys.size() * kRowFloats);
    PARAMO_RETURN_IF_ERROR(FromClient(table.Pull(keys, rows)));
    for (size_t i = 0; i < count; ++i) {
      const float value = std::clamp(rows[i / 3], 0.0F, 0x1p24F);
      bytes[i] =
          static_cast<uint8_t>(static_cast<uint32_t>(value) >> i % 3 * 8);
    }
  }
  return absl::OkStatus();
}

// Records are only a cache, so a dropped table is no error for Put and Get.
struct Records {
  Table table;
  uint64_t job;

  absl::Status Put(SurveyTopic topic, size_t share,
                   const std::string& record) const {
    const uint64_t key = KeyOf(topic, share);
    const Header header = {job, record.size(),
                           HashBytes64(record.data(), record.size())};
    absl::Status status =
        WriteRows(table, key + 1, record.data(), record.size());
    if (status.ok()) status = WriteRows(table, key, &header, sizeof(header));
    return absl::IsNotFound(status) ? absl::OkStatus() : status;
  }

  // Errors: NOT_FOUND if the table was dropped.
  absl::StatusOr<std::optional<std::string>> Read(SurveyTopic topic,
                                                  size_t share) const {
    const uint64_t key = KeyOf(topic, share);
    Header header;
    PARAMO_RETURN_IF_ERROR(ReadRows(table, key, &header, sizeof(header)));
    if (header.job != job) return std::nullopt;
    std::string record(header.bytes, '\0');
    PARAMO_RETURN_IF_ERROR(
        ReadRows(table, key + 1, record.data(), record.size()));
    if (HashBytes64(record.data(), record.size()) != header.checksum) {
      return std::nullopt;
    }
    return record;
  }

  absl::StatusOr<std::optional<std::string>> Get(SurveyTopic topic,
                                                 size_t share) const {
    auto record = Read(topic, share);
    if (absl::IsNotFound(record.status())) return std::nullopt;
    return record;
  }
};

absl::Status Check(const Job& job, const std::atomic<bool>& stop) {
  if (stop || job.phase() == JobPhase::kStopped) {
    return absl::CancelledError("asked to stop");
  }
  return job.member() ? absl::OkStatus()
                      : absl::AbortedError("the lease has expired");
}

// Returns the first rank from `share` on that still takes part in the survey.
// A worker that trains has left it.
absl::StatusOr<size_t> FindSurveyor(Job& job, size_t share) {
  const Result<JobReport> report = job.Describe();
  PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
  std::vector<bool> present(job.spec().workers);
  for (const WorkerReport& worker : report->workers) {
    if (worker.live && worker.progress.examples == 0 &&
        worker.worker < present.size()) {
      present[worker.worker] = true;
    }
  }
  while (!present[share] && share != job.rank()) {
    share = (share + 1) % present.size();
  }
  return share;
}

absl::StatusOr<std::vector<std::string>> Gather(
    const Records& records, Job& job, const std::atomic<bool>& stop,
    SurveyTopic topic, const SurveyExchange::Compute& compute) {
  const size_t shares = job.spec().workers;
  std::vector<std::string> all(shares);
  // Counting down, a worker reaches the shares that it takes over before it
  // waits for any other.
  for (size_t step = 0; step < shares; ++step) {
    const size_t share = (job.rank() + shares - step) % shares;
    for (int poll = 1;; ++poll) {
      PARAMO_RETURN_IF_ERROR(Check(job, stop));
      // In this order: a worker publishes before it starts to train.
      PARAMO_ASSIGN_OR_RETURN(const size_t rank, FindSurveyor(job, share));
      auto record = records.Read(topic, share);
      const bool dropped = absl::IsNotFound(record.status());
      if (!record.ok() && !dropped) return record.status();
      if (!dropped && record->has_value()) {
        all[share] = **std::move(record);
        break;
      }
      if (dropped || rank == job.rank()) {
        PARAMO_ASSIGN_OR_RETURN(all[share], compute(share));
        PARAMO_RETURN_IF_ERROR(records.Put(topic, share, all[share]));
        break;
      }
      if (poll % kPollsPerMessage == 0) {
        LogInfo("waiting for rank %d to read share %d", rank, share);
      }
      absl::SleepFor(kPoll);
    }
  }
  return all;
}

}  // namespace

absl::StatusOr<SurveyExchange> OpenSurveyTable(Cluster& cluster, Job& job,
                                               const std::atomic<bool>& stop) {
  // The job's creator drops an old table before it joins.
  for (int poll = 1;; ++poll) {
    PARAMO_RETURN_IF_ERROR(Check(job, stop));
    const Result<JobReport> report = job.Describe();
    PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
    if (report->phase != JobPhase::kWaiting) break;
    if (poll % kPollsPerMessage == 0) {
      LogInfo("waiting for all %d workers to join", job.spec().workers);
    }
    absl::SleepFor(kPoll);
  }
  TableSpec spec;
  spec.name = TableNameOf(job.spec().name);
  spec.dim = kRowFloats;
  const Result<Table> table = cluster.CreateTable(spec);
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  const std::string& definition = job.spec().definition;
  const Records records = {*table,
                           HashBytes64(definition.data(), definition.size())};
  return SurveyExchange{
      [records, &job, &stop](SurveyTopic topic, const auto& compute) {
        return Gather(records, job, stop, topic, compute);
      },
      std::bind_front(&Records::Put, records),
      std::bind_front(&Records::Get, records),
      [&job, &stop] { return Check(job, stop); }};
}

absl::Status DropSurveyTable(Cluster& cluster, const std::string& job) {
  const Result<Table> table = cluster.OpenTable(TableNameOf(job));
  absl::Status status = FromClient(table.status());
  if (status.ok() && table->dim() == kRowFloats) {  // otherwise a user's table
    status = FromClient(cluster.DropTable(table->name()));
  }
  return absl::IsNotFound(status) ? absl::OkStatus() : status;
}

}  // namespace paramo
