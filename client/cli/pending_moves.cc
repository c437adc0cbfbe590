#include "client/cli/pending_moves.h"

#include "absl/strings/str_cat.h"
#include "client/cli/output.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::cli {

std::string MovesText(const v1::PendingMoves& moves) {
  std::string unfit =
      moves.without_room() == 0
          ? ""
          : absl::StrCat("shards whose next copy waits for disk space: ",
                         moves.without_room(), "\n");
  if (moves.replicas() == 0 && moves.primaries() == 0) return unfit;
  return absl::StrCat(
      "moves remaining: replicas ", moves.replicas(), " (", moves.copying(),
      " being copied), primaries ", moves.primaries(),
      moves.waiting() ? "; rebalancing waits for any repair or drain, and "
                        "then for --balance-after"
                      : "",
      "\n", unfit);
}

JsonValue MovesJson(const v1::PendingMoves& moves) {
  return JsonObject({{"replicas", moves.replicas()},
                     {"copying", moves.copying()},
                     {"primaries", moves.primaries()},
                     {"waiting", moves.waiting()},
                     {"without_room", moves.without_room()}});
}

}  // namespace paramo::cli
