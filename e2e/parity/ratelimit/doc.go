// Package ratelimit compares rate limiting in gowaypoint and a real Envoy. It
// sends the same requests through both proxies, with the same local limits and
// the same rate limit service. The messages that the service, the client and
// the backend receive must be equal, except for the differences that
// testdata/differences.txt lists with reasons.
package ratelimit
