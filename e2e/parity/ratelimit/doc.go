// Package ratelimit compares rate limits: the same requests through our waypoint and through a real Envoy, with the same local limits and
// the same rate limit service. What that service is asked, and what the client and the backend get, must be equal, save what
// testdata/differences.txt lists with a reason.
package ratelimit
