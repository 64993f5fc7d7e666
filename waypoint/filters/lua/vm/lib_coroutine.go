package vm

func coroutineLibrary() NativeFuncsByName {
	return NativeFuncsByName{
		"create": func(t *Thread) int { return t.Return(newCoroutine(t).asLuaValue()) },
		"resume": func(t *Thread) int {
			co := t.checkArgKind(1, KindThread).thread()
			t.Push(Bool(true))
			n, err := t.resumeCoroutine(co, 2)
			if err != nil {
				return t.Return(Bool(false), err.value)
			}
			return 1 + n
		},
		"wrap": func(t *Thread) int {
			co := newCoroutine(t)
			return t.Return(t.NewFunction(func(t *Thread) int {
				n, err := t.resumeCoroutine(co, 1)
				if err == nil {
					return n
				}
				if s := err.value.asLuaString(); s != nil {
					err.value = t.String(t.errorPrefix(1) + s.text)
				}
				panic(err)
			}, co.asLuaValue()))
		},
		"yield":       func(t *Thread) int { return t.Yield(t.argCount) },
		"isyieldable": func(t *Thread) int { return t.Return(Bool(t.nativeDepth == 0)) },
		"running": func(t *Thread) int {
			t.visibleToScript = true
			return t.Return(t.asLuaValue(), Bool(false))
		},
		"status": func(t *Thread) int {
			status := t.checkArgKind(1, KindThread).thread().status
			return t.Return(t.String([...]string{"suspended", "running", "normal", "dead"}[status]))
		},
	}
}

func newCoroutine(t *Thread) *Thread {
	fn := t.checkArgKind(1, KindFunction)
	t.chargeAllocation(threadSize)
	co := &Thread{State: t.State}
	co.Push(fn)
	return co
}

// resumeCoroutine resumes the coroutine co and passes it the arguments of the
// current library call, from argument number first onward. It pushes the values
// that co yields or returns, and returns their number.
func (t *Thread) resumeCoroutine(co *Thread, first int) (int, *Error) {
	switch {
	case co.status == statusDead:
		return 0, &Error{value: t.String("cannot resume dead coroutine")}
	case co.status != statusSuspended || co.IsRootThread(): // Only the host resumes a task.
		return 0, &Error{value: t.String("cannot resume running coroutine")}
	}
	args := t.stack[t.argBase+first-1 : t.argBase+t.argCount]
	t.incGoStackDepth()
	co.rootThread = t.rootThread
	t.status = statusNormal
	err := co.resume(func() { co.Return(args...) })
	co.rootThread = nil
	t.status = statusRunning
	t.decGoStackDepth()
	if err != nil {
		if err.AbortReason != nil {
			if err.position == "" {
				err.position = co.errorPositionPrefix()
			}
			panic(err)
		}
		return 0, err
	}
	results := co.stack[co.stackTop-co.yieldedValueCount : co.stackTop]
	n := t.Return(results...)
	co.stackTop -= n
	return n, nil
}
