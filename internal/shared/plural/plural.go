// Package plural puts counts into messages.
package plural

import "fmt"

// Count returns n followed by one if n is 1, and by many otherwise. Both may be
// phrases, such as "policy is" and "policies are".
func Count[N ~int | ~int64 | ~uint64](n N, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}
