// Package routing compares route selection and client address detection in
// gowaypoint and a real Envoy. It covers repeated headers, paths with
// parameters and x-forwarded-for. The requests that the backend receives must
// be equal, except for the differences that testdata/*-differences.txt lists
// with reasons.
package routing
