#include "server/shard/sessions/session.h"

#include <utility>

#include "common/base/check.h"

namespace paramo {

void Session::Record(SeqNo seq, const Answer& answer) {
  PARAMO_CHECK(seq == last_ + 1);  // invariant 1
  last_ = seq;
  answers_[last_ % kSessionWindow] = answer;
  if (!parts_.empty()) parts_.erase(seq - kSessionWindow);
}

void Session::RecordParts(SeqNo seq, absl::Span<const wire::PartReply> parts) {
  for (const wire::PartReply& part : parts) {
    parts_[seq].push_back({part.index, part.code, part.reason});
  }
}

std::vector<wire::PartReply> Session::PartsOf(SeqNo seq) const {
  const auto found = parts_.find(seq);
  return found == parts_.end() ? std::vector<wire::PartReply>() : found->second;
}

SeqVerdict SessionGate::Check(SeqNo seq, const Session* session) const {
  if (seq == appended_ + 1) return SeqVerdict::kFresh;
  if (seq > appended_ + kSessionWindow) return SeqVerdict::kGap;
  if (seq > appended_) return SeqVerdict::kHold;
  if (seq + pending_.size() > appended_) return SeqVerdict::kPending;
  if (session == nullptr || seq + kSessionWindow <= session->last()) {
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

}  // namespace paramo
