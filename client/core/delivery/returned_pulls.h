// Lets the pushes of a request return the rows that its pulls ask for.
#pragma once

#include "client/core/delivery/delivery.h"

namespace paramo::client {

// Where a pull of `out` asks for keys that the push before it carries, marks
// both, and moves the pull to the end, which is the order of the responses.
void ReturnPullsWithPushes(Outgoing& out);

}  // namespace paramo::client
