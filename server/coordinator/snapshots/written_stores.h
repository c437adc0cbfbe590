// The list of the stores that get the cluster's erasures. It is a part of the
// entry of SnapshotOutcomes. An entry with an empty URL stands for stores that
// the list may lack, until an operator has it forgotten.
#pragma once

#include <set>
#include <string>

namespace paramo {
namespace v1 {
class StoredSnapshots;
class WrittenStores;
}  // namespace v1

// Returns the list. A cluster that release 0.11.0 made has none, and starts an
// incomplete one with the stores that it remembers.
v1::WrittenStores& GetWrittenStores(v1::StoredSnapshots& outcomes);

// Notes that tables with these erasure logs are about to be written to `url`.
// Without `logs`, it adds a store whose tables are unknown, unless it is
// listed.
void NoteWrittenStore(const std::string& url, const std::set<std::string>& logs,
                      v1::WrittenStores& list);

// Notes that tables with these logs are loaded from `url`. The cluster does not
// write to a store that only this call has listed.
void NoteLoadedStore(const std::string& url, const std::set<std::string>& logs,
                     v1::WrittenStores& list);

// Notes that an operator has named a store, which may have any table.
void NoteNamedStore(const std::string& url, v1::WrittenStores& list);

// Notes that any table may have been written to any store, listed or not.
void NoteLostWrites(v1::WrittenStores& list);

void ForgetWrittenStore(const std::string& url, v1::WrittenStores& list);

}  // namespace paramo
