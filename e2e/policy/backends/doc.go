// Package backends puts real web servers behind the waypoint, and checks that no
// spelling of a denied path reaches them. The tests require the build tag backends,
// and the servers that install.sh unpacks. Run them with "make backends".
package backends
