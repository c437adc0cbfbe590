// Lets the pushes of a request return the rows that its pulls ask for.
#pragma once

#include "client/core/delivery/delivery.h"

namespace paramo::client {

// If every pull of `out` asks for keys that the push before it carries, marks
// those pushes and sets out.pulls_returned. The responses stay the same.
// Requires servers that take bundles.
void ReturnPullsWithPushes(Outgoing& out);

}  // namespace paramo::client
