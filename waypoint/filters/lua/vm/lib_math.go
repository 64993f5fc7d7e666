package vm

import (
	"fmt"
	"math"
	"math/bits"
)

func (s *State) newMathLibrary() *Table {
	library := NativeFuncsByName{
		"log": func(t *Thread) int {
			if x := t.CheckNumber(1); t.Arg(2).IsNil() {
				return t.Return(NumberValue(math.Log(x)))
			}
			return t.Return(NumberValue(math.Log2(t.CheckNumber(1)) * (1 / math.Log2(t.CheckNumber(2)))))
		},
		"modf": func(t *Thread) int {
			whole, fraction := math.Modf(t.CheckNumber(1))
			if math.IsInf(whole, 0) {
				fraction = math.Copysign(0, whole)
			}
			return t.Return(NumberValue(whole), NumberValue(fraction))
		},
		"frexp": func(t *Thread) int {
			fraction, exponent := math.Frexp(t.CheckNumber(1))
			return t.Return(NumberValue(fraction), Int(exponent))
		},
		"min": minMaxFunc(func(best, x float64) bool { return best < x }),
		"max": minMaxFunc(func(best, x float64) bool { return best > x }),
		"random": func(t *Thread) int {
			r := t.random.next()
			switch t.argCount {
			case 0:
			case 1:
				r = math.Floor(r*t.CheckNumber(1)) + 1
			default:
				low := t.CheckNumber(1)
				r = math.Floor(r*(t.CheckNumber(2)-low+1)) + low
			}
			return t.Return(NumberValue(r))
		},
		"randomseed": func(t *Thread) int {
			t.random.seed(t.CheckNumber(1))
			return 0
		},
	}
	for name, f := range map[string]func(float64) float64{
		"abs": math.Abs, "ceil": math.Ceil, "floor": math.Floor, "sqrt": math.Sqrt, "exp": math.Exp, "log10": log10,
		"sin": math.Sin, "cos": math.Cos, "tan": math.Tan, "asin": math.Asin, "acos": math.Acos, "atan": math.Atan,
		"sinh": math.Sinh, "cosh": math.Cosh, "tanh": math.Tanh,
		"deg": func(x float64) float64 { return x * (180 / math.Pi) },
		"rad": func(x float64) float64 { return x * (math.Pi / 180) },
	} {
		library[name] = func(t *Thread) int { return t.Return(NumberValue(f(t.CheckNumber(1)))) }
	}
	for name, f := range map[string]func(x, y float64) float64{
		"pow":   math.Pow,
		"fmod":  math.Mod,
		"atan2": math.Atan2,
		"ldexp": func(x, y float64) float64 { return math.Ldexp(x, toInt(y)) },
	} {
		library[name] = func(t *Thread) int {
			return t.Return(NumberValue(f(t.CheckNumber(1), t.CheckNumber(2))))
		}
	}
	table := s.NewTable(0, len(library)+2)
	s.registerLibrary(table, library)
	s.SetField(table, "pi", NumberValue(math.Pi))
	s.SetField(table, "huge", NumberValue(math.Inf(1)))
	return table
}

// log10 returns the decimal logarithm of x. Like C's log10, it is exact for
// powers of ten. Scripts count digits with it, and math.Log10(1000) is slightly
// less than 3.
func log10(x float64) float64 {
	y := math.Log10(x)
	if whole := math.Round(y); math.Pow10(toInt(whole)) == x && x != 0 {
		return whole
	}
	return y
}

// minMaxFunc returns the implementation of Lua's math.min or math.max. The
// function keep compares the best number so far with the next argument x, and
// returns true to keep the former.
func minMaxFunc(keep func(best, x float64) bool) NativeFunc {
	return func(t *Thread) int {
		best := t.CheckNumber(1)
		for i := 2; i <= t.argCount; i++ {
			if x := t.CheckNumber(i); !keep(best, x) {
				best = x
			}
		}
		return t.Return(NumberValue(best))
	}
}

// checkUint32Arg returns argument i of the current Lua function call, rounded
// to an integer and reduced modulo 2^32, for use in a bit operation. It uses
// the same floating-point trick as LuaJIT: after adding 2^52 + 2^51, the low 32
// bits of the float64 are the result.
func checkUint32Arg(t *Thread, i int) uint32 {
	return uint32(math.Float64bits(t.CheckNumber(i) + (1<<52 + 1<<51)))
}

// bitLibrary returns LuaJIT's operations on 32-bit integers.
func bitLibrary() NativeFuncsByName {
	result := func(t *Thread, v uint32) int { return t.Return(Int(int(int32(v)))) }
	unary := func(f func(uint32) uint32) NativeFunc {
		return func(t *Thread) int { return result(t, f(checkUint32Arg(t, 1))) }
	}
	shift := func(f func(x uint32, n int) uint32) NativeFunc {
		return func(t *Thread) int { return result(t, f(checkUint32Arg(t, 1), int(checkUint32Arg(t, 2)&31))) }
	}
	fold := func(f func(x, y uint32) uint32) NativeFunc {
		return func(t *Thread) int {
			v := checkUint32Arg(t, 1)
			for i := 2; i <= t.argCount; i++ {
				v = f(v, checkUint32Arg(t, i))
			}
			return result(t, v)
		}
	}
	return NativeFuncsByName{
		"tobit":   unary(func(x uint32) uint32 { return x }),
		"bnot":    unary(func(x uint32) uint32 { return ^x }),
		"bswap":   unary(bits.ReverseBytes32),
		"band":    fold(func(x, y uint32) uint32 { return x & y }),
		"bor":     fold(func(x, y uint32) uint32 { return x | y }),
		"bxor":    fold(func(x, y uint32) uint32 { return x ^ y }),
		"lshift":  shift(func(x uint32, n int) uint32 { return x << n }),
		"rshift":  shift(func(x uint32, n int) uint32 { return x >> n }),
		"arshift": shift(func(x uint32, n int) uint32 { return uint32(int32(x) >> n) }),
		"rol":     shift(bits.RotateLeft32),
		"ror":     shift(func(x uint32, n int) uint32 { return bits.RotateLeft32(x, -n) }),
		"tohex": func(t *Thread) int {
			x := checkUint32Arg(t, 1)
			format := "%0*x"
			digits := t.OptInt(2, 8)
			if digits < 0 {
				format = "%0*X"
				digits = -digits
			}
			digits = min(digits, 254)
			text := fmt.Sprintf(format, digits, x)
			return t.Return(t.String(text[len(text)-digits:]))
		},
	}
}
