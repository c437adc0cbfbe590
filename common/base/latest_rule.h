// The rule of the table in which a model's steps record their data position
// (docs/formats/position.md).
#pragma once

namespace paramo {

// A push replaces the row. A round takes the last contribution to a row as it
// is, whatever the step's examples. A call that pushes to such a table sends
// all its gradients in one section per shard, so a shard applies all or none.
inline constexpr char kLatestRule[] = "latest";

}  // namespace paramo
