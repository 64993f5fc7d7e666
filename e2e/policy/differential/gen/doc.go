// Package gen generates the pairs of the differential test from a seed.
// [Generator.RandomRBACPolicySet] generates policy sets as RBAC protobufs with
// every kind of matcher. [Generator.RandomIstioPolicySet] generates them from
// AuthorizationPolicy objects, translated as istiod would.
// [Generator.RandomConn] generates connections. [Generator.RandomRequests]
// generates requests aimed at a set, using the constants in its policies and
// small mutations of them.
//
// The same seed always produces the same pairs.
package gen
