// `paramo quota ...`: the limits of each team's prefix.
#pragma once

#include "client/cli/commands.h"
#include "client/cli/output.h"

namespace paramo {
namespace v1 {
class ListQuotasReply;
}

namespace cli {

Records QuotaRecords(const v1::ListQuotasReply& list);

int RunQuotaSet(const Args& args);
int RunQuotaList(const Args& args);
int RunQuotaRemove(const Args& args);

}  // namespace cli
}  // namespace paramo
