"""Virtual time, and threads that take turns in an order that depends only on the seed."""

import heapq
from concurrent.futures import Future
from contextlib import contextmanager
from functools import partial
from itertools import count
from unittest.mock import patch

from greenlet import GreenletExit, getcurrent, greenlet

from kingbus_node.util import runtime

START = 1000.0  # the product takes a time of 0 for "long ago"
_UNIX_OFFSET = 1_700_000_000
_LATENESS = 0.05  # seconds by which a timer may be late
_POLL_INTERVAL = 0.05


class Process:
    """Threads that pause and die together."""

    def __init__(self, name):
        self.name, self.is_paused, self.is_dead = name, False, False
        self.deferred = []


class Scheduler:
    """A thread runs until it waits. It raises its errors from `run`."""

    def __init__(self, random):
        self.random, self.now = random, START
        self.outside = Process("")
        self.stall_rate = 0.0  # the chance that a thread gets no CPU for a while, at each `preempt`
        self._queue, self._order, self._threads = [], count(), []
        self._main, self._is_closing = getcurrent(), False

    @property
    def unix_time(self):
        return self.now + _UNIX_OFFSET

    @property
    def process(self):
        return getattr(getcurrent(), "process", self.outside)

    def later(self, seconds, action):
        heapq.heappush(self._queue, (self.now + seconds, next(self._order), action))

    def spawn(self, work, process=None):
        thread = greenlet(work, self._main)
        thread.process, thread.turn = process or self.process, 0
        self._threads.append(thread)
        self.wake(thread)
        return thread

    def wake(self, thread):
        self.later(self.random.random() / 1000, partial(self._resume, thread, thread.turn))

    def _resume(self, thread, turn):
        if turn != thread.turn or thread.process.is_dead:
            return
        if thread.process.is_paused:
            thread.process.deferred.append(thread)
            return
        thread.turn += 1
        thread.switch()

    def unpause(self, process):
        process.is_paused = False
        while process.deferred:
            self.wake(process.deferred.pop())

    def sleep(self, seconds=None):
        """Wait for `seconds`, or until `wake`."""
        if self._is_closing:
            raise GreenletExit
        if seconds is not None:
            self.later(seconds, partial(self._resume, thread := getcurrent(), thread.turn))
        self._main.switch()

    def oversleep(self, seconds):
        self.sleep(None if seconds is None else max(0.0, seconds) + self.random.random() * _LATENESS)

    def preempt(self):
        """Perhaps let other threads run, as the operating system can at any moment."""
        if self.process is not self.outside and self.random.random() < self.stall_rate:
            self.sleep(self.random.choice((0.002, 0.02, 0.2, 1.5)))

    def wait_until(self, condition, seconds):
        end = self.now + seconds
        while not (result := condition()) and self.now < end:
            self.sleep(_POLL_INTERVAL)
        return result

    def run(self, work, after_step=lambda: None):
        """Run all threads until `work` has returned."""
        thread = self.spawn(work)
        with self._installed():
            while not thread.dead:
                self.now, _, action = heapq.heappop(self._queue)
                action()
                after_step()

    @contextmanager
    def _installed(self):
        """Replace the product's runtime. Real threads that other tests have left behind keep the real one."""
        parts = {"monotonic": lambda: self.now, "time": lambda: self.unix_time, "sleep": self.oversleep}
        parts |= {kind.__name__: partial(kind, self) for kind in (Condition, Event, Lock, Thread)}

        def either(virtual, real):
            return lambda *args, **names: (virtual if hasattr(getcurrent(), "process") else real)(*args, **names)

        class VirtualFuture(Future):
            def __init__(self):
                super().__init__()
                self._condition = runtime.Condition()

        names = {name: either(part, getattr(runtime, name)) for name, part in parts.items()}
        with patch.multiple(runtime, **names, Future=VirtualFuture), patch.dict(vars(self._main), process=self.outside):
            try:
                yield
            finally:
                self._is_closing = True
                for thread in self._threads:
                    thread.throw()


class Condition:
    """It needs no lock, because no other thread runs until this one waits."""

    def __init__(self, scheduler):
        self._scheduler, self._waiters = scheduler, []

    def __enter__(self):
        pass

    def __exit__(self, *_):
        pass

    def wait(self, timeout=None):
        self._waiters.append(getcurrent())
        self._scheduler.oversleep(timeout)
        self._waiters.remove(getcurrent())

    def wait_for(self, condition, timeout=None):
        end = None if timeout is None else self._scheduler.now + timeout
        while not (result := condition()) and (end is None or self._scheduler.now < end):
            self.wait(None if end is None else end - self._scheduler.now)
        return result

    def notify_all(self):
        for thread in self._waiters:
            self._scheduler.wake(thread)


class Event:
    def __init__(self, scheduler):
        self._changed, self._is_set = Condition(scheduler), False

    def is_set(self):
        return self._is_set

    def set(self):
        self._is_set = True
        self._changed.notify_all()

    def clear(self):
        self._is_set = False

    def wait(self, timeout=None):
        return self._changed.wait_for(self.is_set, timeout)


class Lock:
    def __init__(self, scheduler):
        self._free = Event(scheduler)
        self._free.set()

    def locked(self):
        return not self._free.is_set()

    def acquire(self, blocking=True, timeout=None):
        if is_free := self._free.wait(timeout if blocking else 0):
            self._free.clear()
        return is_free

    def release(self, *_):
        self._free.set()

    __enter__, __exit__ = acquire, release


class Thread:
    def __init__(self, scheduler, target, **_):
        self._scheduler, self._target, self._ended = scheduler, target, Event(scheduler)

    def start(self):
        self._scheduler.spawn(self._run)

    def _run(self):
        self._target()
        self._ended.set()

    def is_alive(self):
        return not self._ended.is_set()

    def join(self, timeout=None):
        self._ended.wait(timeout)
