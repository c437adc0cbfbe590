// Predicates on the options of a table that limit its rows.
#pragma once

namespace paramo {

namespace v1 {
class AlterTableRequest;
class TableSpec;
}  // namespace v1

// Whether the table has admission or expiry.
bool HasRowLifecycle(const v1::TableSpec& spec);

// Whether the request sets admit_after, expire_after_seconds or max_rows.
bool AltersRowLimits(const v1::AlterTableRequest& request);

}  // namespace paramo
