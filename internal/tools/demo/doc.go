// Package demo implements "waypoint demo", which runs a waypoint and a small
// mesh on one machine without installing anything.
//
//	manifests ──► controlplane ══ADS, CSR══► waypoint ══HBONE══► destination node ──► hello world
//	(reloaded when they change)                 ▲
//	                                            ║
//	curl ──► HTTP listener ──► client node ══HBONE
//
// The waypoint runs the same code as "waypoint proxy": it bootstraps from
// environment variables and files, obtains its identity with a CSR, and uses
// the real xDS client and admin server. Only its sockets differ. The virtual
// addresses of Services, pods and the waypoint are mapped to loopback
// addresses.
package demo
