package vm

import "math"

// A tausworthe is L'Ecuyer's combined Tausworthe generator with a period of
// 2^223. LuaJIT uses it too, so a script that seeds it, for example with a user
// ID to choose a canary group, gets the same numbers as in Envoy.
type tausworthe [4]uint64

// tauswortheParams holds the parameters of the four components.
var tauswortheParams = [4]struct{ k, q, s int }{{63, 31, 18}, {58, 19, 28}, {55, 24, 7}, {47, 21, 8}}

func (t *tausworthe) seed(x float64) {
	for i, p := range tauswortheParams {
		x = float64(x*math.Pi) + math.E // the conversion prevents a fused multiply-add
		t[i] = math.Float64bits(x)
		if least := uint64(1) << (64 - p.k); t[i] < least { // the top k bits must not be zero
			t[i] += least
		}
	}
	for range 10 {
		t.next()
	}
}

// next returns a number in [0, 1).
func (t *tausworthe) next() float64 {
	var bits uint64
	for i, p := range tauswortheParams {
		z := t[i]
		t[i] = (z<<p.q^z)>>(p.k-p.s) ^ z>>(64-p.k)<<(64-p.k+p.s)
		bits ^= t[i]
	}
	return float64(bits&(1<<52-1)) / (1 << 52)
}
