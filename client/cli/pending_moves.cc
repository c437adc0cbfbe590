#include "client/cli/pending_moves.h"

#include "absl/strings/str_cat.h"
#include "client/cli/output.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::cli {

std::string MovesText(const v1::PendingMoves& moves) {
  if (moves.replicas() == 0 && moves.primaries() == 0) return "";
  return absl::StrCat(
      "moves remaining: replicas ", moves.replicas(), " (", moves.copying(),
      " being copied), primaries ", moves.primaries(),
      moves.waiting() ? "; rebalancing waits for any repair or drain, and "
                        "then for --balance-after"
                      : "",
      "\n");
}

std::string MovesJson(const v1::PendingMoves& moves) {
  return JsonObject({{"replicas", moves.replicas()},
                     {"copying", moves.copying()},
                     {"primaries", moves.primaries()},
                     {"waiting", moves.waiting()}});
}

}  // namespace paramo::cli
