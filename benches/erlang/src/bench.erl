%% The subjects `erlang-tls` and `erlang-plain`. The loads follow client.rs, and the payloads payload.rs.
-module(bench).
-behaviour(gen_server).
-export([server/2, client/3, init/1, handle_call/3, handle_cast/2]).

-define(ECHO, {echo, server@localhost}).
-define(TIMEOUT_MS, 60000).

-record(point, {id, x, y}).
-record(order, {id = 9000000001, customer = 77001, created_at = 1800000000000, updated_at = 1800000360000,
                quantity = 3, warehouse = 412, priority = 2, attempts = 0,
                price = 19.99, tax = 3.8, weight = 0.35, is_paid = true, is_gift = false,
                currency = ~"EUR", product = ~"stainless steel bottle", street = ~"12 Harbour Road", city = ~"Rotterdam",
                coupon, parent = 9000000000, tags = [4, 80, 1500]}).

payload({bytes, Len}) -> << <<(N * 31 rem 251)>> || N <- lists:seq(0, Len - 1) >>;
payload(order) -> #order{};
payload(points) -> [#point{id = Id, x = Id / 7, y = Id / 3} || Id <- lists:seq(1, 1000)];
payload(text) -> binary:copy(~"Grüße aus Zürich, bis später", 64).

server(Port, Targets) ->
    Counted = atomics:new(1, []),
    Workers = [spawn_link(fun() -> work(Counted) end) || _ <- lists:seq(1, Targets)],
    {ok, _} = gen_server:start_link({local, echo}, ?MODULE, {Counted, list_to_tuple(Workers)}, []),
    io:format("~b~n", [Port]),
    eof = io:get_line(""),
    halt().

work(Counted) ->
    receive {data, _} -> atomics:add(Counted, 1, 1) end,
    work(Counted).

init(State) -> {ok, State}.

handle_call({echo, Payload}, _, State) -> {reply, Payload, State};
handle_call(counted, _, {Counted, _} = State) -> {reply, atomics:get(Counted, 1), State};
handle_call({new_echoes, Count}, _, State) ->
    {reply, [Echo || _ <- lists:seq(1, Count), {ok, Echo} <- [gen_server:start_link(?MODULE, none, [])]], State};
handle_call(workers, _, {_, Workers} = State) -> {reply, Workers, State}.

handle_cast(_, State) -> {noreply, State}.

call(Request) -> gen_server:call(?ECHO, Request, ?TIMEOUT_MS).

client(Shape, Kind, HasSender) ->
    Payload = case HasSender of true -> {self(), payload(Kind)}; false -> payload(Kind) end,
    {PerSecond, AskP99Ms} = measure(Shape, Payload, call(workers)),
    io:format("~w ~w nan~n", [PerSecond, AskP99Ms]),
    halt().

measure({tells, Count, Senders}, Payload, Workers) ->
    tells(Count div 10, Senders, Payload, Workers),
    {tells(Count, Senders, Payload, Workers), nan};
measure({asks, Askers, Ms}, Payload, _) ->
    measure_asks(lists:duplicate(Askers, ?ECHO), Ms, Payload);
measure({separate_asks, Askers, TellsBefore, Ms}, Payload, Workers) ->
    tells(TellsBefore, 1, Payload, Workers),
    measure_asks(call({new_echoes, Askers}), Ms, Payload);
measure({flood, Count}, Payload, Workers) ->
    tells(Count div 10, 1, Payload, Workers),
    Parent = self(),
    spawn_link(fun() -> Parent ! {flooded, tells(Count, 1, Payload, Workers)} end),
    ask_until_flooded(Payload, []).

measure_asks(Echoes, Ms, Payload) ->
    asks(Echoes, Ms div 10, Payload),
    {asks(Echoes, Ms, Payload), nan}.

%% Runs Fun in a process for each of the Arguments, and returns the results.
together(Arguments, Fun) ->
    Parent = self(),
    Pids = [spawn_link(fun() -> Parent ! {self(), Fun(Argument)} end) || Argument <- Arguments],
    [receive {Pid, Result} -> Result end || Pid <- Pids].

tells(Count, Senders, Payload, Workers) ->
    Goal = call(counted) + Count,
    {Micros, ok} = timer:tc(fun() ->
        together(lists:seq(1, Senders), fun(_) -> send(Count div Senders, Payload, Workers) end),
        wait_for(Goal)
    end),
    Count / Micros * 1.0e6.

send(0, _, _) -> ok;
send(Left, Payload, Workers) ->
    element(Left rem tuple_size(Workers) + 1, Workers) ! {data, Payload},
    send(Left - 1, Payload, Workers).

wait_for(Goal) ->
    case call(counted) < Goal of
        true -> timer:sleep(1), wait_for(Goal);
        false -> ok
    end.

asks(Echoes, Ms, Payload) ->
    End = erlang:monotonic_time(millisecond) + Ms,
    {Micros, Counts} = timer:tc(fun() -> together(Echoes, fun(Echo) -> ask_until(End, Echo, Payload, 0) end) end),
    lists:sum(Counts) / Micros * 1.0e6.

ask_until(End, Echo, Payload, Asked) ->
    case erlang:monotonic_time(millisecond) < End of
        true -> gen_server:call(Echo, {echo, Payload}, ?TIMEOUT_MS), ask_until(End, Echo, Payload, Asked + 1);
        false -> Asked
    end.

ask_until_flooded(Payload, TimesMs) ->
    receive
        {flooded, PerSecond} -> {PerSecond, lists:nth(ceil(length(TimesMs) * 0.99), lists:sort(TimesMs))}
    after 0 ->
        {Micros, _} = timer:tc(fun() -> call({echo, Payload}) end),
        ask_until_flooded(Payload, [Micros / 1000 | TimesMs])
    end.
