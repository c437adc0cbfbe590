// The gauges that describe a server's memory and disk use.
#pragma once

#include <vector>

#include "common/mem/budget.h"
#include "common/metrics/metrics.h"
#include "server/service/storage/server_storage.h"

namespace paramo {

// The arguments must outlive the returned tokens, and `storage` must stay open.
std::vector<MetricsRegistry::Token> ExportServerGauges(
    MetricsRegistry& metrics, const ServerOptions& options,
    ServerStorage& storage, const Budget& held, const Budget& replies);

}  // namespace paramo
