// NCCL hangs or corrupts memory when the ranks' calls differ, so the ranks
// compare their calls over the group's links first:
//
//   check and prepare | compare | NCCL, into scratch | confirm | copy to output
//
// Under Group::set_agreed, the caller compares and confirms its all-reduces.
#include <algorithm>
#include <cstring>
#include <string>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "client/collective/operation.h"
#include "common/base/status.h"
#include "common/cuda/communicator.h"
#include "paramo/nccl.h"

namespace paramo {
namespace {

using collective::Operation;

static_assert(static_cast<int>(Operation::Kind::kReceive) ==
                  NcclCall::kReceive &&
              static_cast<int>(ElementType::kU8) == NcclCall::kU8 &&
              static_cast<int>(ReduceOp::kMax) == NcclCall::kMax);

constexpr size_t kNoteBytes = 160;
constexpr std::chrono::milliseconds kInterruptPeriod{20};

Status Error(Code code, std::string message) {
  ErrorDetails details;
  details.message = std::move(message);
  details.action = "collective on NCCL";
  details.hint = "see docs/train/gpu.md";
  return {code, std::move(details)};
}

Status ToClient(const absl::Status& status) {
  if (status.ok()) return {};
  return Error(static_cast<Code>(status.code()), std::string(status.message()));
}

bool IsTransfer(const NcclCall& call) {
  return call.kind == NcclCall::kSend || call.kind == NcclCall::kReceive;
}

// Calls match if their descriptions are equal.
std::string DescribeForPeer(const Operation& call) {
  const std::string text = Describe(call);
  return call.kind < Operation::Kind::kSend
             ? text
             : "transfer" + text.substr(text.find('('));
}

class NcclCollective final : public Collective {
 public:
  NcclCollective(Group& group, NcclOptions options)
      : group_(group),
        generation_(group.generation()),
        options_(std::move(options)) {}

  Status Connect() {
    auto opened = OpenCommunicator(options_.device);
    PARAMO_RETURN_IF_ERROR(
        Agree({}, opened.status(), "NCCL", Code::kFailedPrecondition));
    nccl_ = *std::move(opened);
    absl::StatusOr<Communicator::Id> id = Communicator::Id{};
    if (rank() == 0) id = nccl_->CreateId();
    PARAMO_RETURN_IF_ERROR(AbortOnError(id.status()));
    PARAMO_RETURN_IF_ERROR(group_.Broadcast(*id, /*root=*/0));
    return AbortOnError(nccl_->Connect(*id, rank(), size(), StartPolling()));
  }

  uint32_t rank() const override { return group_.rank(); }
  uint32_t size() const override { return group_.size(); }

  Status AllReduce(ConstElements input, Elements output, ReduceOp op) override {
    return Run({.kind = NcclCall::kAllReduce, .op = NcclCall::Op(op)}, input,
               output);
  }
  Status ReduceScatter(ConstElements input, Elements output,
                       ReduceOp op) override {
    return Run({.kind = NcclCall::kReduceScatter, .op = NcclCall::Op(op)},
               input, output);
  }
  Status AllGather(ConstElements input, Elements output) override {
    return Run({.kind = NcclCall::kAllGather}, input, output);
  }
  Status Broadcast(Elements data, uint32_t root) override {
    return Run({.kind = NcclCall::kBroadcast, .peer = root}, data, data);
  }
  Status Send(ConstElements data, uint32_t peer) override {
    return Run({.kind = NcclCall::kSend, .peer = peer}, data,
               {nullptr, data.count, data.type});
  }
  Status Receive(Elements data, uint32_t peer) override {
    return Run({.kind = NcclCall::kReceive, .peer = peer}, data, data);
  }
  void Abort() override { group_.Abort(); }

 private:
  Status Run(NcclCall call, ConstElements input, Elements output) {
    PARAMO_RETURN_IF_ERROR(group_.status());
    if (group_.generation() != generation_) {
      return Error(Code::kAborted,
                   "the group was re-formed; connect NCCL again on all ranks");
    }
    call.type =
        static_cast<NcclCall::Type>(std::min(input.type, ElementType::kU8));
    call.count = std::min(input.count, output.count);
    call.synchronize = options_.synchronize;
    call.input = input.data;
    call.output = output.data;
    call.output_bytes = call.kind == NcclCall::kSend ? 0 : output.bytes();
    const Operation operation =
        Operation::Of(static_cast<Operation::Kind>(call.kind), input, output,
                      static_cast<ReduceOp>(call.op), call.peer);
    absl::Status ready = CheckArguments(operation, size());
    if (ready.ok()) ready = nccl_->Prepare(call);
    const bool agreed = call.kind == NcclCall::kAllReduce && group_.agreed();
    if (agreed || !absl::IsInvalidArgument(ready)) {
      PARAMO_RETURN_IF_ERROR(AbortOnError(ready));
    }
    if (!agreed) {
      PARAMO_RETURN_IF_ERROR(Agree(call, ready, DescribeForPeer(operation),
                                   Code::kInvalidArgument));
    }
    PARAMO_RETURN_IF_ERROR(AbortOnError(nccl_->Run(call, StartPolling())));
    if (!agreed) {
      PARAMO_RETURN_IF_ERROR(Agree(call, ready, "finished", Code::kInternal));
    }
    return AbortOnError(nccl_->Commit(call));
  }

  // Fails unless all ranks of `call` pass the same `text` and an OK `local`.
  Status Agree(const NcclCall& call, const absl::Status& local,
               std::string text, Code code) {
    if (!local.ok()) text = absl::StrCat("an error: ", local.message());
    std::vector<uint8_t> mine(text.begin(), text.end());
    mine.resize(kNoteBytes);
    std::vector<uint8_t> notes((IsTransfer(call) ? 1 : size()) * kNoteBytes);
    if (call.kind == NcclCall::kSend) {
      PARAMO_RETURN_IF_ERROR(group_.Send(mine, call.peer));
      PARAMO_RETURN_IF_ERROR(group_.Receive(notes, call.peer));
    } else if (call.kind == NcclCall::kReceive) {
      PARAMO_RETURN_IF_ERROR(group_.Receive(notes, call.peer));
      PARAMO_RETURN_IF_ERROR(group_.Send(mine, call.peer));
    } else {
      PARAMO_RETURN_IF_ERROR(group_.AllGather(mine, notes));
    }
    PARAMO_RETURN_IF_ERROR(ToClient(local));
    for (size_t i = 0; i * kNoteBytes < notes.size(); ++i) {
      const char* note = reinterpret_cast<char*>(&notes[i * kNoteBytes]);
      const std::string theirs(note, strnlen(note, kNoteBytes));
      if (theirs == text) continue;
      return Error(
          code,
          absl::StrCat("rank ", rank(), " has ", text, ", but rank ",
                       IsTransfer(call) ? call.peer : i, " has ", theirs));
    }
    return {};
  }

  Communicator::Poll StartPolling() const {
    const auto start = std::chrono::steady_clock::now();
    return [this, start, asked = start]() mutable {
      if (const Status status = group_.status(); !status.ok()) {
        return absl::AbortedError(status.message());
      }
      const auto now = std::chrono::steady_clock::now();
      if (options_.interrupted && now - asked > kInterruptPeriod) {
        asked = now;
        if (options_.interrupted()) return absl::CancelledError("interrupted");
      }
      if (now - start < options_.timeout) return absl::OkStatus();
      return absl::DeadlineExceededError(
          "NCCL timed out; run with NCCL_DEBUG=INFO");
    };
  }

  // Ending the generation releases the ranks that wait for this one.
  Status AbortOnError(const absl::Status& status) {
    if (!status.ok()) group_.Abort();
    return ToClient(status);
  }

  Group& group_;
  const uint64_t generation_;
  const NcclOptions options_;
  std::unique_ptr<Communicator> nccl_;
};

}  // namespace

Result<std::unique_ptr<Collective>> sdk::ConnectNccl(Group& group,
                                                     NcclOptions options) {
  auto collective = std::make_unique<NcclCollective>(group, std::move(options));
  PARAMO_RETURN_IF_ERROR(collective->Connect());
  return std::unique_ptr<Collective>(std::move(collective));
}

}  // namespace paramo
