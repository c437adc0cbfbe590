// Loads libcurl at the first call of one of its functions.
//
// libcurl needs thirty other libraries, whose loading is a third of a program's
// start, and few tests use it. Only builds with tests link this file; see
// deploy/packaging/cmake/paramo_quick_start.cmake. If a program calls a
// function that is missing here, the linker adds libcurl again and the program
// starts as slowly as a distributed one.
#include <curl/curl.h>
#include <dlfcn.h>

#include <cstdarg>
#include <cstdio>
#include <cstdlib>

#undef curl_easy_getinfo
#undef curl_easy_setopt

namespace {

// Returns libcurl's function `name`, which has the type of the first argument.
template <typename Function>
Function* Find(Function& /*declared*/, const char* name) {
  static void* const library = dlopen("libcurl.so.4", RTLD_LAZY);
  void* function = library == nullptr ? nullptr : dlsym(library, name);
  if (function == nullptr) {
    std::fprintf(stderr, "cannot load %s from libcurl.so.4\n", name);
    std::abort();
  }
  return reinterpret_cast<Function*>(function);
}

}  // namespace

CURL* curl_easy_init() { return Find(curl_easy_init, __func__)(); }

void curl_easy_cleanup(CURL* curl) { Find(curl_easy_cleanup, __func__)(curl); }

void curl_easy_reset(CURL* curl) { Find(curl_easy_reset, __func__)(curl); }

CURLcode curl_easy_perform(CURL* curl) {
  return Find(curl_easy_perform, __func__)(curl);
}

// The third argument is a long, an offset or a pointer. A 64-bit system passes
// all of them in the same way.
static_assert(sizeof(void*) == sizeof(curl_off_t));

CURLcode curl_easy_setopt(CURL* curl, CURLoption option, ...) {
  va_list rest;
  va_start(rest, option);
  void* value = va_arg(rest, void*);
  va_end(rest);
  return Find(curl_easy_setopt, __func__)(curl, option, value);
}

CURLcode curl_easy_getinfo(CURL* curl, CURLINFO info, ...) {
  va_list rest;
  va_start(rest, info);
  void* result = va_arg(rest, void*);
  va_end(rest);
  return Find(curl_easy_getinfo, __func__)(curl, info, result);
}

const char* curl_easy_strerror(CURLcode code) {
  return Find(curl_easy_strerror, __func__)(code);
}

curl_slist* curl_slist_append(curl_slist* list, const char* data) {
  return Find(curl_slist_append, __func__)(list, data);
}

void curl_slist_free_all(curl_slist* list) {
  Find(curl_slist_free_all, __func__)(list);
}

curl_version_info_data* curl_version_info(CURLversion age) {
  return Find(curl_version_info, __func__)(age);
}
