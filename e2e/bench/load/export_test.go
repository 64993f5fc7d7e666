package load

// OnCounting makes a run call f once it has begun to count requests.
func (w *MeasurementWindow) OnCounting(f func()) { w.testHookCounting = f }
