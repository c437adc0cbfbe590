#include "client/collective/operation.h"

#include <algorithm>
#include <map>
#include <string>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"

namespace paramo::collective {
namespace {

using Kind = Operation::Kind;

template <typename Enum>
const char* NameOf(Enum value, std::initializer_list<const char*> names) {
  const auto index = static_cast<size_t>(value);
  return index < names.size() ? names.begin()[index] : "unknown";
}

std::string Shape(ElementType type, uint64_t count) {
  return absl::StrCat(NameOf(type, {"float32", "float64", "int32", "int64",
                                    "uint8", "float16", "bfloat16"}),
                      "[", count, "]");
}

absl::Status Mismatch(const std::map<uint32_t, Operation>& calls) {
  std::map<std::string, std::vector<uint32_t>> callers;
  for (const auto& [rank, call] : calls)
    callers[Describe(call)].push_back(rank);
  std::vector<std::string> parts;
  parts.reserve(callers.size());
  for (const auto& [call, ranks] : callers) {
    parts.push_back(absl::StrCat(ranks.size() > 1 ? "ranks " : "rank ",
                                 absl::StrJoin(ranks, ", "), " called ", call));
  }
  return absl::InvalidArgumentError("the calls do not match: " +
                                    absl::StrJoin(parts, "; "));
}

// Returns null if the arguments are valid.
const char* FindProblem(const Operation& call, size_t ranks) {
  if (call.input_type > ElementType::kBf16 || call.op > ReduceOp::kMax) {
    return "unknown type or reduction";
  }
  if (call.input_type != call.output_type) return "the types must be equal";
  if (call.op == ReduceOp::kMean && call.input_type > ElementType::kF64 &&
      call.input_type < ElementType::kF16) {
    return "mean requires a floating-point type";
  }
  if (call.rank >= ranks) return "there is no such rank";
  if (call.kind == Kind::kReduceScatter) {
    return call.input_count == call.output_count * ranks
               ? nullptr
               : "the input must hold one output for each rank";
  }
  if (call.kind == Kind::kAllGather) {
    return call.output_count == call.input_count * ranks
               ? nullptr
               : "the output must hold one input for each rank";
  }
  return call.input_count == call.output_count ? nullptr
                                               : "the sizes must be equal";
}

}  // namespace

std::string Describe(const Operation& call) {
  const std::string input = Shape(call.input_type, call.input_count);
  const std::string output = Shape(call.output_type, call.output_count);
  std::string text = absl::StrCat(
      NameOf(call.kind, {"all_reduce", "reduce_scatter", "all_gather",
                         "broadcast", "send", "receive"}),
      "(", input);
  if (output != input) absl::StrAppend(&text, " -> ", output);
  if (call.kind == Kind::kAllReduce || call.kind == Kind::kReduceScatter) {
    absl::StrAppend(&text, ", ",
                    NameOf(call.op, {"sum", "mean", "min", "max"}));
  }
  if (call.kind == Kind::kBroadcast)
    absl::StrAppend(&text, ", root ", call.rank);
  return text + ")";
}

absl::Status CheckArguments(const Operation& call, size_t ranks) {
  const char* problem = FindProblem(call, ranks);
  if (problem == nullptr) return absl::OkStatus();
  return absl::InvalidArgumentError(
      absl::StrCat(Describe(call), " in a group of ", ranks, ": ", problem));
}

absl::Status CheckCollective(std::span<const Operation> calls) {
  if (std::ranges::count(calls, calls[0]) != std::ssize(calls)) {
    std::map<uint32_t, Operation> by_rank;
    for (const Operation& call : calls) by_rank.emplace(by_rank.size(), call);
    return Mismatch(by_rank);
  }
  return CheckArguments(calls[0], calls.size());
}

absl::Status CheckPair(uint32_t rank, const Operation& own,
                       const Operation& peer) {
  Operation expected = own;
  expected.kind = own.kind == Kind::kSend ? Kind::kReceive : Kind::kSend;
  expected.rank = rank;
  return peer == expected ? absl::OkStatus()
                          : Mismatch({{rank, own}, {own.rank, peer}});
}

}  // namespace paramo::collective
