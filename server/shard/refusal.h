// What the reply to a section says when it is refused.
#pragma once

#include <functional>

#include "absl/status/status.h"
#include "common/wire/reply.h"
#include "server/shard/counters.h"

namespace paramo {

struct SectionTask;
struct TablePart;

// Why a section is refused. An OK status means that it is not.
struct Refusal {
  absl::Status status;
  wire::Reason reason = wire::Reason::kNone;
  bool is_quota_full = false;
  bool refused() const { return !status.ok(); }
};

// Completes a task with a refusal.
using RefuseTask = std::function<void(SectionTask*, const Refusal&)>;

// Writes it to `reply`, the message cut at kErrorBytesMax, and counts it.
void WriteRefusal(const absl::Status& status, wire::Reason reason,
                  ShardCounters& counters, wire::SectionReply& reply);

// Adds the refusal of `part`, one of task.parts, to task.reply.parts.
void NamePart(SectionTask& task, const TablePart& part, const Refusal& refusal);

// False for the refusals after which the client reuses the sequence number.
bool ConsumesNumber(const Refusal& refusal);

// Rejects only `part` if it is in a bundle and the refusal is final, so that
// the other tables are applied. Returns whether it did.
bool RejectsAlone(SectionTask& task, TablePart& part, const Refusal& refusal,
                  ShardCounters& counters);

}  // namespace paramo
