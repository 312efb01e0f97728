"""A bank that is written with `State` keeps its total, and gives no false answer, with two workers for each agent."""

import asyncio
import itertools
import random
import signal
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest
import pytest_asyncio

from raftq_k8s.client import Client, ClientError, RequestOutcomeUnknown, State
from tests.support import timeouts
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.agents.shared_agents import repaired
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.xdist_group("bank"), pytest.mark.slow]

VAULTS = {"vault/a": 10**9, "vault/b": 10**9}
CUSTOMERS = [f"customer/{number}" for number in range(4)]
TOTAL = sum(VAULTS.values())


class NoFunds(Exception):
    pass


async def move(data, request, source, target, amount):
    if not await data.get(request):
        data.put(request, value=True)
        data.put(target, await data.get(target, 0) + amount)
        left = await data.get(source, 0) - amount
        if left < 0:
            raise NoFunds
        if left:
            data.put(source, left)
        else:
            data.delete(source)
    return "moved"


async def balances(data):
    return {account: await data.get(account, 0) for account in [*VAULTS, *CUSTOMERS]}


class DelayingClient(Client):
    """Lets every tenth transaction time out, and delivers it later."""

    def __init__(self, url, start_task):
        super().__init__(url, timeout_s=2)
        self.start_task = start_task

    async def transact_json(self, text):
        if random.random() < 0.1:
            self.start_task(self.deliver(text))
            raise RequestOutcomeUnknown("delayed")
        return await super().transact_json(text)

    async def deliver(self, text):
        await asyncio.sleep(random.choice([0, 0.01, 0.5]))
        with suppress(ClientError):
            await super().transact_json(text)


class WithoutConditions(DelayingClient):
    async def transact(self, operations, conditions, *, term):
        await super().transact(operations, [] if operations else conditions, term=term)


class WithoutConfirmation(DelayingClient):
    async def transact(self, operations, conditions, *, term):
        if operations:
            await super().transact(operations, conditions, term=term)


class Bank:
    def __init__(self, cluster):
        self.cluster = cluster
        self.admin = Client([agent.url for agent in cluster.agents], timeout_s=timeouts.CONDITION_S)
        self.workers = []
        self.requests = itertools.count()
        self.visits = 0
        self.restore_steps = 0  # odd during a restore
        self.false_answers = []

    async def ask(self, function, *arguments):
        while True:
            try:
                return await random.choice(self.workers).run(function, *arguments)
            except NoFunds:
                return "refused"
            except ClientError:
                await asyncio.sleep(0.005)

    async def move(self, *arguments):
        return await self.ask(move, f"request/{next(self.requests)}", *arguments)

    async def keep_visiting(self, account):
        """Only this customer uses the account, so every answer is known, unless a restore intervenes."""
        while True:
            restore_steps = self.restore_steps
            before = await self.ask(balances)
            if sum(before.values()) != TOTAL:
                self.false_answers.append(before)
            amount = random.randint(1, 100)
            source, target = random.choices(list(VAULTS), k=2)
            answers = [
                await self.move(source, account, amount),
                await self.move(account, target, before[account] + amount),
                await self.move(account, target, 1),
            ]
            if restore_steps == self.restore_steps and restore_steps % 2 == 0:
                self.visits += 1
                if answers != ["moved", "moved", "refused"]:
                    self.false_answers.append(answers)

    async def keep_writing_another_key(self):
        for number in itertools.count():
            with suppress(ClientError):
                await self.admin.put("unrelated", number)

    async def serve_customers(self):
        wanted = self.visits + 8
        await until(lambda: self.visits >= wanted, "more visits")

    async def transfer(self):
        with suppress(ClientError):  # an election can intervene
            await self.admin.transfer_leadership()

    async def kill(self):
        leader = await self.cluster.leader()
        await leader.kill()
        leader.start()

    async def freeze(self):
        leader = await self.cluster.leader()
        others = Client([agent.url for agent in self.cluster.agents if agent is not leader], timeout_s=60)
        leader.process.send_signal(signal.SIGSTOP)
        try:
            await others.get("unrelated")  # needs a new leader
        finally:
            leader.process.send_signal(signal.SIGCONT)

    async def restore(self):
        backup = await self.admin.document()
        await self.serve_customers()
        self.restore_steps += 1
        await self.replace(backup.value)
        self.restore_steps += 1

    async def replace(self, document):
        async with self.admin.session() as session:
            await session.replace(document)


@asynccontextmanager
async def open_bank(cluster, client_class):
    bank = Bank(cluster)
    await bank.replace(VAULTS)
    async with AsyncExitStack() as stack, bank.admin, asyncio.TaskGroup() as group:
        tasks = []

        def start_task(coroutine):
            tasks.append(group.create_task(coroutine))

        for agent in 2 * cluster.agents:
            bank.workers.append(State(await stack.enter_async_context(client_class(agent.url, start_task))))
        for coroutine in bank.keep_writing_another_key(), *map(bank.keep_visiting, CUSTOMERS):
            start_task(coroutine)
        yield bank
        for task in tasks:
            task.cancel()
        await until(lambda: not any(worker._queues for worker in bank.workers), "the last transactions")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def agents(tmp_path_factory):
    async with PatientCluster(tmp_path_factory.mktemp("bank"), 3, ("--profile", "steady")) as cluster:
        yield cluster


@pytest_asyncio.fixture(loop_scope="module")
async def cluster(agents, request):
    async with repaired(agents, request):
        yield agents


@pytest.mark.parametrize("rounds", [1, pytest.param(15, marks=[pytest.mark.long, pytest.mark.timeout(900)])])
async def test_bank_keeps_its_total_and_gives_no_false_answer(cluster, rounds):
    async with open_bank(cluster, DelayingClient) as bank:
        await bank.serve_customers()
        for fault in rounds * [bank.restore, bank.transfer, bank.kill, bank.freeze]:
            await fault()
            await cluster.all_ready()
            await bank.serve_customers()
    document = (await bank.admin.document()).value
    assert bank.false_answers == []
    assert sum(document.get(account, 0) for account in [*VAULTS, *CUSTOMERS]) == TOTAL


@pytest.mark.parametrize("client_class", [WithoutConditions, WithoutConfirmation])
async def test_bank_without_a_guard_gives_a_false_answer(cluster, client_class):
    async with open_bank(cluster, client_class) as bank:
        await until(lambda: bank.false_answers, "a false answer")
