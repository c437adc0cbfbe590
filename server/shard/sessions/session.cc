#include "server/shard/sessions/session.h"

#include <algorithm>
#include <span>
#include <utility>

#include "common/base/check.h"

namespace paramo {
namespace {

bool ReportsProblem(const Session::Answer& answer) {
  return answer.code != 0 || answer.rows_skipped > 0;
}

// The pushes of a job's members have other outcomes.
bool WasApplied(const Session::Answer& answer) {
  return answer.outcome == static_cast<uint32_t>(wire::Outcome::kApplied);
}

}  // namespace

Session::Recent& Session::Wake() {
  if (idle()) {
    recent_ = std::make_unique<Recent>();
    recent_->first = last_ + 1;
  }
  return *recent_;
}

const WrittenTables& Session::written() const {
  PARAMO_CHECK(!idle());
  return recent_->written;
}

void Session::Record(SeqNo seq, const Answer& answer) {
  PARAMO_CHECK(seq == last_ + 1);  // invariant 1
  Recent& recent = Wake();
  last_ = seq;
  used_ = answer.lsn;
  recent.used_since_aging = true;
  if (recent.answers.size() < kSessionWindow) {
    recent.answers.push_back(answer);
    applied_ = std::min<size_t>(applied_, kSessionWindow - answers());
  } else {
    recent.answers[(seq - recent.first) % kSessionWindow] = answer;
  }
  if (recent.parts != nullptr) recent.parts->erase(seq - kSessionWindow);
}

const Session::Answer& Session::AnswerOf(SeqNo seq) const {
  PARAMO_CHECK(last_ - seq < answers());
  return recent_->answers[(seq - recent_->first) % kSessionWindow];
}

void Session::RecordParts(SeqNo seq, std::span<const wire::PartReply> parts) {
  for (const wire::PartReply& part : parts) {
    std::unique_ptr<Parts>& all = Wake().parts;
    if (all == nullptr) all = std::make_unique<Parts>();
    (*all)[seq].push_back({part.index, part.code, part.reason});
  }
}

std::vector<wire::PartReply> Session::PartsOf(SeqNo seq) const {
  if (idle() || recent_->parts == nullptr) return {};
  const auto found = recent_->parts->find(seq);
  if (found == recent_->parts->end()) return {};
  return found->second;
}

void Session::Age(absl::Duration now, absl::Duration patience) {
  if (idle()) return;
  if (std::exchange(recent_->used_since_aging, false)) {
    recent_->unused_since = now;
    return;
  }
  if (now - recent_->unused_since < patience) return;
  const bool has_parts = recent_->parts != nullptr && !recent_->parts->empty();
  if (has_parts || std::ranges::any_of(recent_->answers, ReportsProblem)) {
    return;
  }
  applied_ = std::ranges::all_of(recent_->answers, WasApplied)
                 ? applied() + answers()
                 : 0;
  recent_ = nullptr;
}

size_t Session::heap_bytes() const {
  if (idle()) return 0;
  const size_t capacity = recent_->answers.capacity();
  return sizeof(Recent) + (capacity > 1 ? capacity * sizeof(Answer) : 0) +
         recent_->written.heap_bytes();
}

SeqVerdict SessionGate::Check(SeqNo seq, const Session* session) const {
  if (seq == appended_ + 1) return SeqVerdict::kFresh;
  if (seq > appended_ + kSessionWindow) return SeqVerdict::kGap;
  if (seq > appended_) return SeqVerdict::kHold;
  if (seq + pending_.size() > appended_) return SeqVerdict::kPending;
  if (session == nullptr ||
      session->last() - seq >= session->answers() + session->applied()) {
    return SeqVerdict::kForgotten;
  }
  return SeqVerdict::kDuplicate;
}

size_t SessionGate::IndexOf(SeqNo seq) const {
  const SeqNo oldest = appended_ - pending_.size() + 1;
  PARAMO_CHECK(seq >= oldest && seq <= appended_);
  return seq - oldest;
}

void SessionGate::Append(SeqNo seq) {
  PARAMO_CHECK(seq == appended_ + 1);
  appended_ = seq;
  pending_.push_back(nullptr);
}

SectionTask* SessionGate::Attach(SeqNo seq, SectionTask* task) {
  return std::exchange(pending_[IndexOf(seq)], task);
}

SectionTask* SessionGate::Settle(SeqNo seq) {
  PARAMO_CHECK(!pending_.empty() && IndexOf(seq) == 0);
  SectionTask* attached = pending_.front();
  pending_.pop_front();
  return attached;
}

SectionTask* SessionGate::Hold(SeqNo seq, SectionTask* task) {
  return std::exchange(held_[seq], task);
}

SectionTask* SessionGate::TakeNext() {
  auto next = held_.find(appended_ + 1);
  if (next == held_.end()) return nullptr;
  SectionTask* task = next->second;
  held_.erase(next);
  return task;
}

std::vector<SectionTask*> SessionGate::TakeWaiting() {
  std::vector<SectionTask*> waiting;
  for (auto& [seq, task] : held_) waiting.push_back(task);
  held_.clear();
  for (size_t i = 0; i < pending_.size(); ++i) {
    SectionTask* const attached = std::exchange(pending_[i], nullptr);
    if (attached != nullptr) waiting.push_back(attached);
  }
  return waiting;
}

bool SessionGate::TakeUnused() {
  return std::exchange(appended_before_, appended_) == appended_ &&
         pending_.empty() && held_.empty();
}

}  // namespace paramo
