// Package browser tests the admin UI of a running `waypoint demo` in a real
// browser, Debian's chromium. It is a separate module because it depends on the
// library that drives the browser.
package browser
