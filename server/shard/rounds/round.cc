#include "server/shard/rounds/round.h"

#include <utility>

namespace paramo {

size_t Contribution::CountKeys() const {
  size_t count = 0;
  for (const ContributedRows& part : parts) count += part.keys.size();
  return count;
}

void Round::Group(Contribution& contribution) {
  if (!contribution.numbers.empty()) return;
  contribution.numbers.resize(contribution.CountKeys());
  keys.Reserve(contribution.numbers.size());
  uint32_t* next = contribution.numbers.data();
  for (const ContributedRows& part : contribution.parts) {
    keys.Add(part.table, part.keys, next);
    next += part.keys.size();
  }
}

void RoundBuffer::Add(WorkerClock clock, WorkerId worker,
                      Contribution contribution) {
  bytes_ += contribution.bytes;
  Round& round = rounds_[clock];
  if (!contribution.grouping.empty()) round.Group(contribution);
  round.steps[worker].contributions.push_back(std::move(contribution));
}

void RoundBuffer::End(WorkerClock clock, WorkerId worker, uint32_t examples) {
  WorkerStep& step = rounds_[clock].steps[worker];
  step.examples = examples;
  step.ended = true;
}

size_t RoundBuffer::DropWorker(WorkerId worker, WorkerClock first_without) {
  size_t dropped = 0;
  for (auto& [clock, round] : rounds_) {
    auto& steps = round.steps;
    auto step = steps.find(worker);
    if (step == steps.end()) continue;
    if (step->second.ended && clock < first_without) continue;
    dropped += step->second.contributions.size();
    Forget(step->second);
    steps.erase(step);
  }
  // A replica that is restored has no empty ones either.
  std::erase_if(rounds_,
                [](const auto& round) { return round.second.steps.empty(); });
  return dropped;
}

void RoundBuffer::Forget(const WorkerStep& step) {
  for (const Contribution& one : step.contributions) bytes_ -= one.bytes;
}

Round RoundBuffer::Take(WorkerClock round) {
  auto taken = rounds_.extract(round);
  if (taken.empty()) return {};
  for (const auto& [worker, step] : taken.mapped().steps) Forget(step);
  return std::move(taken.mapped());
}

}  // namespace paramo
