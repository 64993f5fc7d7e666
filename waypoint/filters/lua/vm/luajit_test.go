//go:build luajit

package vm

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
)

var (
	programCount     = flag.Uint64("programs", 1000, "how many generated programs to compare with LuaJIT")
	firstProgramSeed = flag.Uint64("seed", 1, "seed of the first program")
)

// luajitDriverScript is a Lua script that runs the programs on standard input.
// Each program ends with a form feed.
const luajitDriverScript = `
local run = dofile("testdata/driver.lua")
for source in io.read("*a"):gmatch("(.-)\f") do io.write(run(source), "\n") end`

func TestSameAsLuaJIT(t *testing.T) {
	const batch = 250
	for first, end := *firstProgramSeed, *firstProgramSeed+*programCount; first < end && !t.Failed(); first += batch {
		var sources []string
		for seed := first; seed < min(first+batch, end); seed++ {
			sources = append(sources, generateProgram(seed))
		}
		luajit := exec.CommandContext(t.Context(), "luajit", "-joff", "-e", luajitDriverScript)
		luajit.Stdin = strings.NewReader(strings.Join(sources, "\f") + "\f")
		luajit.Stderr = os.Stderr
		output, err := luajit.Output()
		if err != nil {
			t.Fatalf("running luajit (make luajit installs it): %v", err)
		}
		results := strings.Split(string(output), "\n")
		for i, source := range sources {
			if strings.HasPrefix(results[i], "syntax error") {
				t.Errorf("seed %d: the generator wrote an invalid program: %s", first+uint64(i), results[i])
			}
			if got := runGeneratedProgram(t, source); got != results[i] {
				t.Errorf("seed %d: output differs from LuaJIT: %s", first+uint64(i), firstDifference(got, results[i]))
				if *programCount == 1 {
					t.Log("\n" + source)
				}
			}
		}
	}
}

func firstDifference(got, want string) string {
	a, b := strings.Split(got, " ; "), strings.Split(want, " ; ")
	i := 0
	for i < len(a)-1 && i < len(b)-1 && a[i] == b[i] {
		i++
	}
	return fmt.Sprintf("output %d is\n\t%.300s\nbut LuaJIT has\n\t%.300s", i+1, a[i], b[i])
}
