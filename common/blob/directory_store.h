// A blob store in a local or network file system.
#pragma once

#include <memory>
#include <string>

#include "common/blob/blob_store.h"

namespace paramo {

// The first write creates `root`; until then List returns NOT_FOUND. `root` may
// be a symbolic link, but links below it are never followed.
std::unique_ptr<BlobStore> MakeDirectoryStore(std::string root);

}  // namespace paramo
