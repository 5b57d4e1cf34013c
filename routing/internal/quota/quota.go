// Package quota shares a limited number of slots between groups, so that none can take them all.
package quota

import "sync"

// greed is how many times the free slots one account may hold (Choudhury and Hahne, IEEE/ACM Trans. Netw. 6,
// 1998). One account can then take four fifths of a pool, and the next one four fifths of the rest.
const greed = 4

// Pool is a number of slots. It is safe for concurrent use.
type Pool struct {
	Size int

	mu   sync.Mutex // also guards the accounts
	used int
}

// Account counts the slots of one group in one Pool.
type Account struct{ used int }

// Take gives a a slot, unless it has its share.
func (p *Pool) Take(a *Account) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if a.used >= greed*(p.Size-p.used) {
		return false
	}
	a.used++
	p.used++
	return true
}

// Return frees a slot of a.
func (p *Pool) Return(a *Account) {
	p.mu.Lock()
	defer p.mu.Unlock()
	a.used--
	p.used--
}

// Move passes a slot to another account, unless that has its share.
func (p *Pool) Move(from, to *Account) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if to.used >= greed*(p.Size-p.used+1) {
		return false
	}
	from.used--
	to.used++
	return true
}

// Used returns the number of slots that are taken.
func (p *Pool) Used() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.used
}
