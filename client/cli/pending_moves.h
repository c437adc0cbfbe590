// The moves that remain, as `paramo status` shows them.
#pragma once

#include <string>

#include "common/config/json.h"

namespace paramo::v1 {
class PendingMoves;
}  // namespace paramo::v1

namespace paramo::cli {

// One line; empty if nothing is left to move.
std::string MovesText(const v1::PendingMoves& moves);
JsonValue MovesJson(const v1::PendingMoves& moves);

}  // namespace paramo::cli
