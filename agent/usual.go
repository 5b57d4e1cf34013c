package agent

import (
	"errors"
	"io/fs"
	"os"
	"time"

	"github.com/forestall/forestall/internal/file/durable"
)

// usualFile has what each resource usually measures. It takes hours to learn and is
// worth no more than that: damaged, it is learned anew.
const usualFile = "usual.json"

// keepUsualEvery bounds what a power cut costs.
const keepUsualEvery = 10 * time.Minute

func (a *Agent) loadUsual() {
	data, err := os.ReadFile(a.home.Path(usualFile))
	if errors.Is(err, fs.ErrNotExist) {
		return
	}
	if err == nil {
		data, err = durable.Unseal(data)
	}
	if err == nil {
		err = a.unusual.Load(data, time.Now())
	}
	if err != nil {
		a.log.Warn("cannot read the metric baselines; they will be learned again", "reason", a.home.Path(usualFile), "err", err)
	}
}

func (a *Agent) keepUsual() {
	data, err := a.unusual.Save()
	if err == nil {
		err = durable.WriteFile(a.home.Path(usualFile), durable.Seal(data), 0o600)
	}
	if err != nil {
		a.log.Warn("cannot save the metric baselines; they will be learned again after a restart", "err", err)
	}
}
