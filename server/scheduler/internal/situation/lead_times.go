package situation

import (
	"iter"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// moveMargin is extra lead time before a failure with a long-term forecast, so that a failed
// move can be retried.
const moveMargin = 30 * time.Minute

// Durations holds how long a group's operations take. A zero entry is unknown.
type Durations struct {
	Provision time.Duration `json:"provision,omitempty"`
	Move      time.Duration `json:"move,omitempty"`
	// CopyRate is the speed of the latest large copy to a new standby, in bytes per second.
	CopyRate int64 `json:"copy_rate,omitempty"`
}

// largeCopy is the data size in bytes from which copying, rather than start-up, dominates a
// standby's provisioning time.
const largeCopy = 1 << 30

// Measure returns the longest of the last three successful provisionings and moves among a group's
// operations, which come oldest first.
func Measure(operations iter.Seq[forestall.Operation]) Durations {
	var provisions, relocations [3]time.Duration
	var rate int64
	for op := range operations {
		began := op.CreatedAt
		if op.ApprovedBy != "" && len(op.Steps) > 0 { // the wait for the approval does not count
			began = op.Steps[0].Began
		}
		switch took := op.EndedAt.Sub(began); {
		case op.State != forestall.Succeeded:
		case op.Kind == forestall.PreProvision:
			provisions = [3]time.Duration{took, provisions[0], provisions[1]}
			if op.DataSize >= largeCopy {
				rate = op.DataSize / int64(max(1, took/time.Second))
			}
		case op.Kind == forestall.Switchover || op.Kind == forestall.Failback || op.Kind == forestall.Migrate:
			relocations = [3]time.Duration{took, relocations[0], relocations[1]}
		}
	}
	return Durations{max(provisions[0], provisions[1], provisions[2]), max(relocations[0], relocations[1], relocations[2]), rate}
}

// Copying returns d for a group that now has the given number of bytes. Its data may have grown since
// the last standby.
func (d Durations) Copying(bytes int64) Durations {
	const longest = 7 * 24 * 3600
	if d.CopyRate > 0 {
		d.Provision = max(d.Provision, time.Duration(min(bytes/d.CopyRate, longest))*time.Second)
	}
	return d
}

// Leads returns how long before a slow failure a standby and a move must begin. During the last
// permitted window before a failure, they reach to the following window.
func (d Durations) Leads(windows []forestall.Window, now time.Time) (standby, move time.Duration) {
	provision, move := d.Provision*3/2, moveMargin+2*d.Move
	return move + provision + untilLaterWindow(windows, now, provision), move + untilLaterWindow(windows, now, 0)
}

// untilLaterWindow returns the time until the first window that opens later than now+within.
// It returns 0 unless another window is open at some time before then.
func untilLaterWindow(windows []forestall.Window, now time.Time, within time.Duration) time.Duration {
	var open bool
	var next time.Time
	today := now.UTC().Truncate(24 * time.Hour)
	for _, w := range windows {
		start, err := time.Parse("15:04", w.Start)
		for day := -1; err == nil && day <= 8+int(within/(24*time.Hour)); day++ {
			from, until, ok := w.Open(today.AddDate(0, 0, day).Add(time.Duration(start.Hour())*time.Hour + time.Duration(start.Minute())*time.Minute))
			switch {
			case !ok || !until.After(now):
			case from.Sub(now) <= within:
				open = true
			case next.IsZero() || from.Before(next):
				next = from
			}
		}
	}
	if !open || next.IsZero() {
		return 0
	}
	return next.Sub(now)
}

// LastWindow returns when the last window before deadline opens, but not before now. It returns
// the zero time if there is none.
func LastWindow(windows []forestall.Window, now, deadline time.Time) (last time.Time) {
	for _, w := range windows {
		start, err := time.Parse("15:04", w.Start)
		first := deadline.UTC().Truncate(24 * time.Hour).Add(time.Duration(start.Hour())*time.Hour + time.Duration(start.Minute())*time.Minute)
		for day := 0; err == nil && day <= 8; day++ {
			if from, until, ok := w.Open(first.AddDate(0, 0, -day)); ok && !from.After(deadline) && until.After(now) && from.After(last) {
				last = from
			}
		}
	}
	if !last.IsZero() && last.Before(now) {
		return now
	}
	return last
}
