// Puts a new database in the place of a damaged one, which is kept. `name` is
// "rows" or "meta":
//
//   <dir>/rows.unfinished/rows   being made
//   <dir>/rows.new               complete         --> <dir>/rows
//   <dir>/rows                   the damaged one  --> <dir>/rows.damaged-1
//
// Neither database is open while it is being moved.
#pragma once

#include <string>

#include "absl/status/status.h"
#include "absl/status/statusor.h"

namespace paramo {

// Completes a replacement that a crash interrupted, and checks that the
// database is there. Call it before opening one that has existed.
// Errors: DATA_LOSS  the database is missing or was emptied
absl::Status CheckDatabaseExists(const std::string& data_dir,
                                 const std::string& name);

// Returns the data directory in which to make the new database. What an earlier
// attempt left there was only a copy, and is removed.
absl::StatusOr<std::string> PrepareNewDatabase(const std::string& data_dir,
                                               const std::string& name);

// The same, but the new database starts as a copy of the old one without its
// mark. Table files are linked, so this takes little space.
absl::StatusOr<std::string> CloneDatabase(const std::string& data_dir,
                                          const std::string& name);

// Puts the new one in place, durably. Returns where the old one is now, or ""
// if it had no files.
absl::StatusOr<std::string> ReplaceDatabase(const std::string& data_dir,
                                            const std::string& name);

// The same for rows that were migrated in full: the old ones are deleted.
absl::Status ReplaceMigratedRows(const std::string& data_dir);

}  // namespace paramo
