/* Linked into the static programs. To look up a host or a user, a static glibc loads the modules that /etc/nsswitch.conf names,
 * and crashes in those of another version. `files` and `dns` are built in. */
#include <nss.h>

__attribute__((constructor)) static void without_modules(void)
{
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("passwd", "files");
    __nss_configure_lookup("group", "files");
    __nss_configure_lookup("initgroups", "files");
    __nss_configure_lookup("services", "files");
}
