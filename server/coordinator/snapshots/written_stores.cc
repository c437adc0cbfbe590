#include "server/coordinator/snapshots/written_stores.h"

#include <algorithm>

#include "common/base/log.h"
#include "common/blob/blob_store.h"
#include "paramo/v1/monitor.pb.h"

namespace paramo {
namespace {

constexpr int kWrittenStoresMax = 512;  // about 50 kB

auto FindWrittenStore(const std::string& url, v1::WrittenStores& list) {
  const std::string normalized = NormalizeStoreUrl(url).value_or(url);
  auto& stores = *list.mutable_stores();
  return std::find_if(stores.begin(), stores.end(), [&](const auto& store) {
    return store.url() == normalized;
  });
}

bool MayLackStores(const v1::WrittenStores& list) {
  return std::ranges::contains(list.stores(), "",
                               &v1::WrittenStores::Store::url);
}

void NoteUnlistedStores(v1::WrittenStores& list) {
  if (!MayLackStores(list)) list.add_stores()->set_has_unknown_tables(true);
}

}  // namespace

v1::WrittenStores& GetWrittenStores(v1::StoredSnapshots& outcomes) {
  if (outcomes.has_written()) return *outcomes.mutable_written();
  v1::WrittenStores& list = *outcomes.mutable_written();
  for (const auto& store : outcomes.version_stores()) {
    NoteWrittenStore(store.url(), {}, list);
  }
  for (const auto& snapshot : outcomes.recent()) {
    if (snapshot.error().empty()) NoteWrittenStore(snapshot.url(), {}, list);
  }
  NoteUnlistedStores(list);
  return list;
}

void NoteWrittenStore(const std::string& url, const std::set<std::string>& logs,
                      v1::WrittenStores& list) {
  auto& stores = *list.mutable_stores();
  v1::WrittenStores::Store store;
  if (const auto known = FindWrittenStore(url, list); known != stores.end()) {
    store = *known;
    stores.erase(known);
  } else {
    store.set_url(NormalizeStoreUrl(url).value_or(url));
    store.set_has_unknown_tables(logs.empty() || MayLackStores(list));
  }
  store.clear_needs_consent();
  for (const std::string& log : logs) {
    if (!store.has_log_prefix()) store.set_log_prefix(log);
    std::string& prefix = *store.mutable_log_prefix();
    prefix.erase(std::ranges::mismatch(prefix, log).in1, prefix.end());
  }
  *stores.Add() = store;
  if (stores.size() <= kWrittenStoresMax + (MayLackStores(list) ? 1 : 0)) {
    return;
  }
  ForgetWrittenStore("", list);
  LogWarning("store %s gets no more erasures, because %d later ones are in use",
             stores[0].url(), kWrittenStoresMax);
  stores.DeleteSubrange(0, 1);
  NoteUnlistedStores(list);
}

void NoteLoadedStore(const std::string& url, const std::set<std::string>& logs,
                     v1::WrittenStores& list) {
  const auto known = FindWrittenStore(url, list);
  const bool has_consent =
      known != list.mutable_stores()->end() && !known->needs_consent();
  NoteWrittenStore(url, logs, list);
  FindWrittenStore(url, list)->set_needs_consent(!has_consent);
}

void NoteNamedStore(const std::string& url, v1::WrittenStores& list) {
  NoteWrittenStore(url, {}, list);
  FindWrittenStore(url, list)->set_has_unknown_tables(true);
}

void NoteLostWrites(v1::WrittenStores& list) {
  for (auto& store : *list.mutable_stores()) store.set_has_unknown_tables(true);
  NoteUnlistedStores(list);
}

void ForgetWrittenStore(const std::string& url, v1::WrittenStores& list) {
  const auto known = FindWrittenStore(url, list);
  if (known != list.mutable_stores()->end())
    list.mutable_stores()->erase(known);
}

}  // namespace paramo
