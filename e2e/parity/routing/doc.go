// Package routing compares which route a request takes, and whose request it is, through our waypoint and a real Envoy: headers on several
// lines, paths with parameters, and clients that x-forwarded-for names. What the backend gets must be equal, save what
// testdata/differences.txt lists with a reason.
package routing
